from __future__ import annotations

import os
import sys
import tempfile
from pathlib import Path

import pytest
from helpers_systems import open_to_everyone

from parallelz.serialize.modules import uploaded_files
from parallelz.system.files.mounts import Mount

if sys.platform != "win32":
    import fcntl


@pytest.mark.posix(reason="it uses fcntl")
def test_the_last_process_that_needs_files_removes_them(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path))

    def write(directory: Path) -> None:
        (directory / "data.txt").write_text("data")

    directory = uploaded_files.hold("one", write)
    assert uploaded_files.hold("one", lambda _: pytest.fail("written twice")) == directory
    assert (directory / "data.txt").read_text() == "data"
    other = os.open(directory, os.O_RDONLY)  # as another process does
    fcntl.flock(other, fcntl.LOCK_SH)
    uploaded_files.release()
    assert directory.exists()
    os.close(other)
    uploaded_files.release()
    assert not list(tmp_path.iterdir())


def test_hosts_that_share_temporary_files_keep_their_uploads_apart(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path))
    monkeypatch.setattr(uploaded_files, "mount_of", lambda _: Mount("nfs4"))
    monkeypatch.setattr("socket.gethostname", lambda: "node1")
    directory = uploaded_files.hold("one", lambda _: None)
    monkeypatch.setattr("socket.gethostname", lambda: "node2")
    uploaded_files.hold("two", lambda _: None)
    uploaded_files.release()  # sees no lock of node1
    assert {*tmp_path.glob("*/*")} - {directory.with_suffix(".lock")} == {directory}


@pytest.mark.posix(reason="it uses owners and modes of files")
def test_a_directory_of_others_is_not_used(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path))
    root = tmp_path / f"parallelz-files-{os.getuid()}"
    root.mkdir()
    open_to_everyone(root, writable=True)
    with pytest.raises(PermissionError, match="not private"):
        uploaded_files.hold("one", lambda _: None)
    uploaded_files.release()
    assert root.exists()
