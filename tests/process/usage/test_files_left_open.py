"""What tasks have written to files that stay open is on disk after the cluster stops."""

from __future__ import annotations

import gzip

import pytest

from parallelz import Cluster

pytestmark = [pytest.mark.process, pytest.mark.slow]


def test_rows_are_flushed_but_do_not_overwrite_those_of_a_retry(tmp_path):
    def write_rows(name, mode):
        import builtins

        file = (tmp_path / name).open(mode)
        vars(builtins).setdefault("open_files", []).append(file)
        file.write(b"1,2\n" if "b" in mode else "1,2\n")

    def write_and_close(name, mode):
        with (tmp_path / name).open(mode) as file:
            file.write("retry\n")

    def begin_to_append(name):
        import builtins

        builtins.open_files.append(gzip.open(tmp_path / name, "at"))  # noqa: SIM115

    (tmp_path / "whole.gz").write_bytes(gzip.compress(b"1,2\n"))
    with Cluster(n=1, profile_dir=tmp_path / "profile", store="none") as rc:
        for name, mode in {"text": "w", "binary": "wb", "log": "a", "retried": "w"}.items():
            rc[0].apply_sync(write_rows, name, mode)
        rc[0].apply_sync(write_and_close, "log", "a")
        rc[0].apply_sync(write_and_close, "retried", "w")
        rc[0].apply_sync(begin_to_append, "whole.gz")
    assert (tmp_path / "text").read_text() == (tmp_path / "binary").read_text() == "1,2\n"
    assert sorted((tmp_path / "log").read_text().split()) == ["1,2", "retry"]
    assert (tmp_path / "retried").read_text() == "retry\n"
    assert gzip.decompress((tmp_path / "whole.gz").read_bytes()) == b"1,2\n"
