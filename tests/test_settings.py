"""Where the files of a cluster are."""

from __future__ import annotations

import tempfile
from pathlib import Path

import pytest
from helpers_systems import HOME, is_private, open_to_everyone

from parallelz import settings
from parallelz.errors import ClusterError
from parallelz.system.files.privacy import user_tag


@pytest.fixture
def ipython_dir(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    monkeypatch.setenv("IPYTHONDIR", str(tmp_path))
    return tmp_path


def test_profiles_are_where_ipython_has_them(ipython_dir: Path) -> None:
    assert settings.profile_dir() == ipython_dir / "profile_default"
    assert settings.profile_dir("mpi") == ipython_dir / "profile_mpi"


def test_without_ipythondir_profiles_are_in_the_home(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delenv("IPYTHONDIR", raising=False)
    monkeypatch.setenv(HOME, "/somewhere")
    assert settings.profile_dir() == Path("/somewhere/.ipython/profile_default").absolute()


def test_a_profile_directory_needs_no_particular_name(tmp_path: Path) -> None:
    assert settings.profile_dir(profile_dir=tmp_path / "x") == tmp_path / "x"


def test_a_relative_profile_directory_becomes_absolute(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    assert settings.profile_dir(profile_dir="x") == tmp_path / "x"


def test_a_profile_and_a_directory_at_once_are_refused() -> None:
    with pytest.raises(ClusterError, match="not both"):
        settings.profile_dir("mpi", "/tmp/x")


@pytest.mark.parametrize("name", ["a/b", "..", "."])
def test_a_path_is_no_profile_name(name: str) -> None:
    with pytest.raises(ClusterError, match="--profile-dir"):
        settings.profile_dir(name)


@pytest.mark.parametrize("cluster_id", ["a/b", "-x", "..", "a b", "x" * 65])
def test_a_cluster_id_that_is_no_file_name_is_refused(cluster_id: str) -> None:
    with pytest.raises(ClusterError, match="is not a cluster id"):
        settings.connection_file(Path("p"), cluster_id, "client")


def test_clusters_of_one_profile_have_different_files() -> None:
    profile = Path("p")
    names = [
        function(profile, cluster_id)
        for function in (settings.cluster_file, settings.database_file)
        for cluster_id in ("", "a", "b")
    ]
    names += [settings.connection_file(profile, each, "engine") for each in ("", "a", "b")]
    names += [settings.connection_file(profile, each, "client") for each in ("", "a", "b")]
    names += [settings.log_file(profile, each, "controller") for each in ("", "a", "b")]
    assert len(set(names)) == 15


def test_what_holds_secrets_is_closed_to_others(tmp_path: Path) -> None:
    security = tmp_path / "p" / "security"
    security.mkdir(parents=True, mode=0o755)
    settings.make_profile_dir(tmp_path / "p")
    assert is_private(security)
    assert settings.log_dir(tmp_path / "p").is_dir()


# -- directories that cannot be written ---------------------------------------------------


@pytest.fixture
def spare(ipython_dir: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """Where the spare profile is, while the usual one cannot be made."""
    temporary = ipython_dir / "tmp"
    temporary.mkdir()
    monkeypatch.setattr(tempfile, "tempdir", str(temporary))
    monkeypatch.setenv("IPYTHONDIR", str(ipython_dir / "file" / "ipython"))
    (ipython_dir / "file").touch()
    return temporary / f"parallelz-home-{user_tag()}" / "profile_default"


def test_a_cluster_whose_profile_cannot_be_written_is_found_elsewhere(
    spare: Path, caplog: pytest.LogCaptureFixture
) -> None:
    usual = settings.ipython_dir() / "profile_default"
    assert settings.writable_profile_dir(usual) == spare
    assert f"uses {spare} instead" in caplog.text
    assert is_private(spare.parent)
    settings.cluster_file(spare, "").touch()
    assert settings.profile_dir() == spare
    assert settings.profile_dirs() == [spare]


def test_a_profile_that_can_be_written_again_is_used_again(spare: Path) -> None:
    settings.writable_profile_dir(settings.profile_dir())
    (spare.parents[2] / "file").unlink()
    usual = settings.ipython_dir() / "profile_default"
    assert settings.writable_profile_dir(spare) == usual
    assert settings.profile_dir() == usual


def test_a_spare_profile_has_the_configuration_of_the_usual_one(
    spare: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    ipython_dir = spare.parents[2]
    monkeypatch.setenv("IPYTHONDIR", str(ipython_dir))
    usual = settings.profile_dir()
    usual.mkdir()
    (usual / "security").touch()  # so nothing can be written there
    (usual / "ipclusterz_config.py").write_text("c.Cluster.n = 2")
    assert settings.writable_profile_dir(usual) == spare
    assert (spare / "ipclusterz_config.py").read_text() == "c.Cluster.n = 2"


def test_a_spare_directory_that_others_can_write_is_not_used(spare: Path) -> None:
    spare.parent.mkdir(mode=0o700)
    open_to_everyone(spare.parent, writable=True)
    settings.make_profile_dir(spare)
    settings.cluster_file(spare, "").touch()
    assert settings.profile_dir() != spare
    assert settings.profile_dirs() == []
    with pytest.raises(ClusterError, match="is open to other users: set IPYTHONDIR"):
        settings.writable_profile_dir(settings.profile_dir())


def test_a_directory_that_was_named_has_no_other_in_its_place(spare: Path) -> None:
    chosen = spare.parents[2] / "file" / "chosen"
    with pytest.raises(ClusterError, match="cannot be a profile's directory"):
        settings.writable_profile_dir(chosen)


@pytest.mark.posix(reason="it uses owners and modes of files")
def test_who_has_no_home_directory_has_profiles_all_the_same(
    spare: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.delenv("IPYTHONDIR")
    monkeypatch.delenv("HOME")
    monkeypatch.setattr("pwd.getpwuid", lambda _: {}["nobody"])
    assert settings.writable_profile_dir(settings.profile_dir()) == spare


@pytest.mark.posix(reason="it uses owners and modes of files")
def test_others_may_not_change_what_is_in_a_profile(tmp_path: Path) -> None:
    profile_dir = tmp_path / "p"
    profile_dir.mkdir()
    profile_dir.chmod(0o775)
    settings.make_profile_dir(profile_dir)
    modes = [path.stat().st_mode & 0o777 for path in (profile_dir, profile_dir / "security")]
    assert modes == [0o755, 0o700]


def test_only_a_profile_inside_the_home_is_shown_with_a_tilde(tmp_path, monkeypatch):
    home = tmp_path / "me"
    monkeypatch.setenv(HOME, str(home))
    assert settings.profile_argument(home / "runs" / "p") == "profile_dir='~/runs/p'"
    mirror = tmp_path.joinpath("backup", *home.parts[1:], "p")
    assert settings.profile_argument(mirror) == f"profile_dir={str(mirror)!r}"
