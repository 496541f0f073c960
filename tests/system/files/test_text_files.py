"""Files give the same result however an editor has saved them."""

import codecs

import pytest

from parallelz.launch.config.files import read_configuration
from parallelz.launch.config.sections import ConfigurationError
from parallelz.protocol.connection import ConnectionInfo
from parallelz.system.files.text_files import read_text


@pytest.fixture(params=["utf-8", "utf-8-sig", "utf-16", "utf-16-be", "utf-16-le", "utf-32"])
def encoding(request):
    return request.param


@pytest.mark.parametrize("newline", ["\n", "\r\n", "\r"])
def test_encoding_and_line_ends_make_no_difference(tmp_path, encoding, newline):
    text = "#!/bin/sh\necho Zürich\n"
    (tmp_path / "file").write_text(text, encoding=encoding, newline=newline)
    assert read_text(tmp_path / "file") == text


@pytest.mark.parametrize("saved_as", ["cp1252", "utf-8-sig", "utf-16"])
def test_a_coding_comment_counts_unless_a_mark_contradicts_it(tmp_path, saved_as):
    text = "# by Jürgen\n# -*- coding: cp1252 -*-\nprice = '5 €'\n"
    (tmp_path / "file").write_text(text, encoding=saved_as)
    assert read_text(tmp_path / "file") == text


def test_configuration_and_connection_files(tmp_path, encoding):
    files = {
        "ipclusterz_config.py": "load_subconfig('more.py')\n",
        "more.py": "c.Engine.labels = ['Zürich']\n",
        "ipclusterz_config.json": '{"Slurm": {"account": "Genève"}}',
    }
    for name, text in files.items():
        (tmp_path / name).write_text(text, encoding=encoding, newline="\r\n")
    expected = {"Engine": {"labels": ("Zürich",)}, "Slurm": {"account": "Genève"}}
    assert read_configuration(tmp_path) == expected
    info = ConnectionInfo(cluster_id="", role="client", token="t", host="büro", host_id="h")
    assert ConnectionInfo.decode(info.encode().decode().encode(encoding)) == info


@pytest.mark.parametrize("mark", [b"", codecs.BOM_UTF8])
def test_another_encoding_is_not_guessed(tmp_path, mark):
    content = "c.Cluster.n = 2\r\nc.Engine.labels = ['Zürich']".encode("cp1252")
    (tmp_path / "ipclusterz_config.py").write_bytes(mark + content)
    with pytest.raises(ConfigurationError, match=r"config\.py .* line 2 is not valid UTF-8"):
        read_configuration(tmp_path)
