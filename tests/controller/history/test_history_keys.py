"""Which keys a recorder takes for those of its user."""

from __future__ import annotations

import os
import re
import shutil
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
from helpers_systems import IS_ROOT, is_private, set_mode

from parallelz import settings
from parallelz.controller.history.keys import history_keys, home_host
from parallelz.store.interface import StoreError
from parallelz.system.files.privacy import command_to_close


@pytest.fixture
def profile(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    monkeypatch.setenv("IPYTHONDIR", str(tmp_path))
    return tmp_path / "profile_default"


def key_file(profile_dir: Path) -> Path:
    return settings.history_keys(profile_dir)[0]


def test_a_profile_keeps_its_key_which_only_its_user_can_read(profile: Path) -> None:
    with ThreadPoolExecutor(8) as pool:
        (key,) = {key for keys in pool.map(history_keys, [profile] * 8) for key in keys}
    assert len(key) == 32
    assert history_keys(profile) == [key]
    (file,) = (profile / "security").iterdir()
    assert is_private(file)


def test_a_key_has_a_version(profile: Path) -> None:
    (key,) = history_keys(profile)
    assert key_file(profile).read_text() == f"version 1\n{key.hex()}\n"
    for text in (f"{key.hex()}\n", f"\ufeffversion 1\r\n{key.hex()}\r\n"):
        key_file(profile).write_bytes(text.encode())
        assert history_keys(profile) == [key]
    key_file(profile).write_text(f"version 2\n{key.hex()}\n")
    with pytest.raises(StoreError, match="a newer parallelz has written"):
        history_keys(profile)


def test_the_keys_of_all_own_profiles_and_those_copied_here_are_used(profile: Path) -> None:
    (mine,) = history_keys(profile)
    other, mine_again = history_keys(profile.with_name("profile_other"))
    assert mine_again == mine != other
    remote, *_ = history_keys(profile.parent / "elsewhere")
    copy = key_file(profile).with_name("history-cluster7.key")
    key_file(profile.parent / "elsewhere").rename(copy)
    assert history_keys(profile) == [mine, remote, other]


def test_a_key_that_others_can_read_or_have_made_is_not_used(profile: Path) -> None:
    (mine,) = history_keys(profile)
    history_keys(other := profile.with_name("profile_other"))
    set_mode(key_file(other), 0o640)
    assert history_keys(profile) == [mine]
    with pytest.raises(StoreError, match=re.escape(command_to_close(key_file(other)))):
        history_keys(other)
    set_mode(key_file(other), 0o600)
    key_file(other).write_text("no key")
    assert history_keys(profile) == [mine]
    with pytest.raises(StoreError, match="does not hold a key"):
        history_keys(other)


@pytest.mark.skipif(not IS_ROOT, reason="needs root")
@pytest.mark.posix(reason="it uses owners and modes of files")
def test_a_key_of_another_user_is_not_used(profile: Path) -> None:
    history_keys(profile)
    os.chown(key_file(profile), 65534, 65534)
    with pytest.raises(StoreError, match="belongs to another user"):
        history_keys(profile)


def test_a_profile_records_under_one_name_on_all_hosts_but_a_copy_does_not(
    tmp_path, monkeypatch
):
    settings.make_profile_dir(tmp_path / "shared")
    monkeypatch.setattr("socket.gethostname", lambda: "login1")
    assert home_host(tmp_path / "shared") == "login1"  # as in earlier releases
    monkeypatch.setattr("socket.gethostname", lambda: "node17")
    assert home_host(tmp_path / "shared") == "login1"
    shutil.copytree(tmp_path / "shared", tmp_path / "copy")
    assert home_host(tmp_path / "copy") == "node17"
    assert home_host(tmp_path / "missing") == "node17"
