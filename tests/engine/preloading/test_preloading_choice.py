"""Which modules are preloaded, and how users name them."""

import pytest
from msgspec.structs import replace

from parallelz import Cluster, ClusterError
from parallelz.cli import ipenginez
from parallelz.engine.options import EngineOptions
from parallelz.engine.preloading import choice
from parallelz.options.option import from_json, to_json
from parallelz.worker import libraries


@pytest.fixture(autouse=True)
def only_numpy(monkeypatch):
    monkeypatch.setattr(libraries, "LIBRARIES", ("numpy", "never_imported"))


def test_the_program_names_its_public_subpackages():
    pytest.importorskip("numpy.fft")
    names = choice.with_program_libraries(EngineOptions(), 60).libraries
    assert "numpy.fft" in names
    assert all(name.startswith("numpy.") and "._" not in name for name in names)


@pytest.mark.parametrize(
    ("change", "expected"),
    [
        ({}, (["torch", "numpy.fft"], ["numpy"])),
        ({"preload": False}, ([], [])),
        ({"startup_file": "first.py"}, ([], [])),
        ({"gpus_per_engine": 1}, (["numpy.fft"], ["numpy"])),
        ({"memory_limit": 10**8}, (["torch", "numpy.fft"], [])),
    ],
)
def test_other_options_limit_what_is_shared(change, expected):
    options = EngineOptions(preload=("torch", "numpy.fft"), libraries=("numpy",))
    assert choice.shared_modules(replace(options, **change)) == expected


@pytest.mark.parametrize(
    ("given", "expected"),
    [(False, False), (True, ()), (["a.b"], ("a.b",)), ("a,b", ("a", "b"))],
)
def test_arguments_and_files_agree(given, expected, tmp_path):
    options = Cluster(profile_dir=tmp_path, preload=given)._control.config.engine
    assert from_json(to_json(options), EngineOptions).preload == expected
    (tmp_path / "ipclusterz_config.py").write_text(f"c.Engine.preload = {given!r}")
    assert Cluster(profile_dir=tmp_path)._control.config.engine.preload == expected


@pytest.mark.parametrize(("text", "expected"), [("False", False), ("a,b.c", ("a", "b.c"))])
def test_the_flag(text, expected):
    assert ipenginez.build_parser().parse_args([f"--preload={text}"]).preload == expected


@pytest.mark.parametrize("given", ["scikit-learn", [pytest], ["a..b"], 3.5])
def test_other_values_are_refused(given, tmp_path):
    with pytest.raises(ClusterError, match=r"^preload: "):
        Cluster(profile_dir=tmp_path, preload=given)
