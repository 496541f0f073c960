"""Calls that behave differently on macOS, against fakes of them."""

import contextlib
import errno
import os
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from parallelz.store.sqlite.file import open_for_writing
from parallelz.system import files
from parallelz.system.files import descriptors, syncing

pytestmark = pytest.mark.posix(reason="it fakes calls of POSIX")


@pytest.fixture
def file(tmp_path):
    with open(tmp_path / "file", "w+b", buffering=0) as file:
        file.write(b"abcdef")
        yield file


@pytest.mark.parametrize(("before", "after"), [(256, 10240), (20_000, 20_000)])
def test_open_files_are_allowed_although_the_hard_limit_is_refused(monkeypatch, before, after):
    limits = [before, 2**63 - 1]

    def fake_setrlimit(_, wanted):
        if wanted[0] > 24576:
            raise ValueError("current limit exceeds maximum limit")
        limits[:] = wanted

    monkeypatch.setattr("resource.getrlimit", lambda _: limits)
    monkeypatch.setattr("resource.setrlimit", fake_setrlimit)
    descriptors.allow_open_files()
    assert descriptors.open_files_max() == after


@pytest.mark.parametrize("error", [None, OSError(errno.ENOTSUP, "a file server")])
def test_a_sync_empties_the_cache_of_the_drive(monkeypatch, file, error):
    monkeypatch.setattr(syncing, "sys", SimpleNamespace(platform="darwin"))
    monkeypatch.setattr("fcntl.fcntl", fake := Mock(side_effect=error))
    syncing.sync_file(file)
    fake.assert_called_once_with(file.fileno(), 51)  # F_FULLFSYNC


def test_a_buffer_is_filled_without_preadv(monkeypatch, file):
    monkeypatch.delattr(os, "preadv", raising=False)
    view = memoryview(bytearray(4))
    assert (files.read_into(file.fileno(), view, 3), view) == (3, b"def\0")


def test_a_file_system_that_cannot_find_holes_has_none(monkeypatch, file):
    monkeypatch.setattr(os, "lseek", Mock(side_effect=OSError(errno.ENOTTY, "a fake of HFS+")))
    assert not files.has_hole(file.fileno(), 0, 6)


def test_the_history_asks_for_full_syncs(tmp_path):
    (path := tmp_path / "history.db").touch()
    with contextlib.closing(open_for_writing(path)) as db:
        assert db.execute("PRAGMA fullfsync").fetchone() == (1,)
