"""Permissions in a pod of Kubernetes, and on a drive that ignores them, which is faked."""

import os
import tempfile

import pytest

from parallelz import Cache, CannotCache, ClusterError, settings
from parallelz.system.files import privacy

pytestmark = pytest.mark.posix(reason="it sets modes")


@pytest.fixture
def pod(monkeypatch):
    monkeypatch.setenv("KUBERNETES_SERVICE_HOST", "kubernetes.invalid")


@pytest.mark.parametrize(
    ("mode", "is_open", "is_writable"),
    [(0o2770, False, False), (0o775, True, False), (0o772, True, True)],
)
def test_a_pod_trusts_its_group_and_no_others(pod, tmp_path, mode, is_open, is_writable):
    os.chown(tmp_path, -1, os.getegid())
    tmp_path.chmod(mode)
    access = privacy.access_of(tmp_path)
    assert (access.is_open, access.others_may_write) == (is_open, is_writable)


@pytest.mark.parametrize("what", ["no pod", "another group", "another owner"])
def test_otherwise_a_group_counts_as_others(pod, tmp_path, monkeypatch, what):
    tmp_path.chmod(0o770)
    status = tmp_path.stat()
    with monkeypatch.context() as patch:
        if what == "no pod":
            patch.delenv("KUBERNETES_SERVICE_HOST")
        elif what == "another group":
            patch.setattr(os, "getegid", lambda: status.st_gid + 1)
            patch.setattr(os, "getgroups", list)
        else:
            patch.setattr(os, "geteuid", lambda: status.st_uid + 1)
        access = privacy.access_of(tmp_path)
    assert (access.is_open, access.others_may_write) == (True, True)


@pytest.fixture
def drive(tmp_path, monkeypatch):
    """Return a directory in which everything seems open to all, whatever its mode."""
    path, access_of = tmp_path / "c", privacy.access_of
    path.mkdir()

    def fake_access_of(file, **options):
        access = access_of(file, **options)
        is_inside = not isinstance(file, int) and file.is_relative_to(path)
        return access._replace(is_open=True, others_may_write=True) if is_inside else access

    monkeypatch.setattr(privacy, "access_of", fake_access_of)
    return path


def test_a_cache_on_such_a_drive_is_refused_each_time(drive, monkeypatch):
    for _ in range(2):
        with pytest.raises(CannotCache, match=r"ignores permissions.*Use cache=True"):
            Cache(drive / "results")._shelf("f", b"1")
    monkeypatch.setenv("IPYTHONDIR", str(drive))
    with pytest.raises(CannotCache, match="Set IPYTHONDIR"):
        Cache()._shelf("f", b"1")


def test_a_profile_on_such_a_drive_moves_and_is_found_again(drive, tmp_path, monkeypatch):
    monkeypatch.setenv("IPYTHONDIR", str(drive))
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path))
    spare = settings.writable_profile_dir(settings.profile_dir())
    assert not spare.is_relative_to(drive)
    assert settings.profile_dir() == settings.writable_profile_dir(spare) == spare
    with pytest.raises(ClusterError, match="ignores permissions"):
        settings.writable_profile_dir(drive / "project" / "profile")
