"""Files that the user uploads to the engines."""

from __future__ import annotations

import json
import os
from collections.abc import Iterator
from pathlib import Path

import psutil
import pytest

from parallelz import Client, Cluster, DirectView, LoadBalancedView
from parallelz.serialize.modules import uploads, user_modules

pytestmark = pytest.mark.process

PACKAGE = """
from importlib.resources import files
from own_uploaded import inner

def read():
    return files(__package__).joinpath("data.txt").read_text(), inner.VALUE
"""


@pytest.fixture(autouse=True)
def _forget_uploads() -> Iterator[None]:
    """Functions of later tests must not bring the packages that are uploaded here."""
    yield
    watch = user_modules._watch
    watch._uploads, watch._uploaded = {}, {}
    watch._refresh()


def test_the_path_of_an_upload_is_valid_on_engines(
    rc: Client, dv: DirectView, lv: LoadBalancedView, tmp_path: Path
) -> None:
    (tmp_path / "tables").mkdir()
    (tmp_path / "tables" / "a.json").write_text("[1, 2]")
    tables = rc.upload(tmp_path / "tables")
    assert json.loads((tables / "a.json").read_text()) == [1, 2]
    (tmp_path / "tables" / "a.json").write_text("changed later")
    assert lv.apply_sync(lambda: json.loads((tables / "a.json").read_text())) == [1, 2]
    assert lv.map_sync(os.listdir, [tables] * 3) == [["a.json"]] * 3
    dv["mine"] = tables
    dv.execute("import os; found = os.listdir(mine), os.fspath(mine)", block=True)
    (names, path), other = dv["found"]
    assert names == ["a.json"]
    assert other == (names, path)  # engines of one host share the files
    assert not path.startswith(str(tmp_path))


def test_an_uploaded_package_can_be_imported_with_its_data(
    rc: Client, dv: DirectView, tmp_path: Path
) -> None:
    package = tmp_path / "own_uploaded"
    package.mkdir()
    (package / "__init__.py").write_text(PACKAGE)
    (package / "data.txt").write_text("data")
    (package / "inner.py").write_text("VALUE = 1")

    def read() -> tuple[str, int]:
        import own_uploaded  # type: ignore[import-not-found]

        found: tuple[str, int] = own_uploaded.read()
        return found

    rc.upload(package)
    assert dv.apply_sync(read) == [("data", 1)] * 2
    (package / "inner.py").write_text("VALUE = 22")
    assert dv.apply_sync(read) == [("data", 1)] * 2
    rc.upload(package)
    assert dv.apply_sync(read) == [("data", 22)] * 2


def test_what_cannot_be_uploaded_is_an_early_error(
    rc: Client, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    with pytest.raises(FileNotFoundError, match="nothing_here"):
        rc.upload(tmp_path / "nothing_here")
    with pytest.raises(ValueError, match="has no name"):
        rc.upload("/")
    monkeypatch.setattr(uploads, "UPLOAD_BYTES_MAX", 10)
    (tmp_path / "large").write_bytes(bytes(11))
    with pytest.raises(ValueError, match="the limit of an upload"):
        rc.upload(tmp_path / "large")


def test_files_of_a_killed_engine_are_removed(tmp_path: Path) -> None:
    (tmp_path / "data.txt").write_text("data")
    with Cluster(n=1, profile_dir=tmp_path / "profile", store="none") as rc:
        data = rc.upload(tmp_path / "data.txt")
        path = Path(rc[0].apply_sync(os.fspath, data))
        assert path.read_text() == "data"
        rc[0].apply_async(lambda: psutil.Process().kill()).wait()
    assert not path.exists()
