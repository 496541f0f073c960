"""The files of cached results survive kills, damage and other programs."""

from __future__ import annotations

import json
import os

import pytest
from helpers_systems import set_mode

from parallelz import Cache, CannotCache
from parallelz.cache.shelf import Shelf
from parallelz.cli.ipclusterz import main
from parallelz.system.files.privacy import access_of

DIGEST = bytes(16)
KEYS = [bytes([number]) * 16 for number in range(4)]
RESULTS = [(b"small", ()), (b"x" * 300, []), (b"", [b"frame" * 9, b"other"]), (b"last", ())]


def fill(cache, name="f", digest=DIGEST):
    shelf = cache._shelf(name, digest)
    shelf.add(zip(KEYS, RESULTS, strict=True), name, {"the code": digest})
    return shelf


def in_another_program(shelf):
    other = Shelf(shelf.path, shelf.bytes_max)
    other.refresh()
    return other


@pytest.fixture
def cache(tmp_path):
    return Cache(tmp_path)


def test_damage_to_any_byte_loses_only_its_record(cache):
    shelf = fill(cache)
    (file,) = shelf.path.glob("*.log")
    whole = file.read_bytes()
    for place in range(len(whole)):
        file.write_bytes(whole[:place] + bytes([whole[place] ^ 0x41]) + whole[place + 1 :])
        found = in_another_program(shelf).find(KEYS)
        assert found.count(None) == 1
        assert all(each in (None, right) for each, right in zip(found, RESULTS, strict=True))
    file.write_bytes(whole.replace(b"frame", b"FRAME", 1))
    in_another_program(shelf).add([(KEYS[2], RESULTS[2])], "f", {})
    assert in_another_program(shelf).find(KEYS) == RESULTS


def test_a_reader_follows_a_writer_that_may_be_killed_at_any_byte(cache):
    shelf = fill(cache)
    (file,) = shelf.path.glob("*.log")
    whole = file.read_bytes()
    reader = Shelf(shelf.path, shelf.bytes_max)
    for length in range(len(whole) + 1):
        file.write_bytes(whole[:length])
        reader.refresh()
        found = [each for each in reader.find(KEYS) if each is not None]
        assert found == RESULTS[: len(found)]
    assert found == RESULTS


def test_programs_write_to_files_of_their_own(cache):
    one = cache._shelf("f", DIGEST)
    other = in_another_program(one)
    for number, pair in enumerate(zip(KEYS, RESULTS, strict=True)):
        (one, other)[number % 2].add([pair], "f", {"the code": DIGEST})
    assert cache._shelf("f", DIGEST).find(KEYS) == RESULTS
    assert len(list(one.path.iterdir())) == 3


def test_the_limit_deletes_the_function_that_was_unused_for_longest(cache, tmp_path):
    for age, name in enumerate(("used", "unused")):
        shelf = fill(cache, name)
        for path in (shelf.path, *shelf.path.iterdir()):
            os.utime(path, (age, age))
    cache._shelf("used", DIGEST)
    small = Cache(tmp_path, bytes_max=sum(each.nbytes for each in cache.list()) + 100)
    shelf = fill(small, "new")
    assert {each.function for each in cache.list()} == {"used", "new"}
    with pytest.raises(OSError, match="exceed the limit"):
        shelf.add([(KEYS[0], (bytes(5000), ()))], "new", {})
    assert len(cache.list()) == 2


def test_the_limit_spares_old_results_whose_deletion_is_not_needed(cache, tmp_path):
    fill(cache, "summary")
    cache._shelf("image", DIGEST).add([(KEYS[0], (bytes(50_000), ()))], "image", {"a": DIGEST})
    movie = Cache(tmp_path, bytes_max=60_000)._shelf("movie", DIGEST)
    movie.add([(KEYS[0], (bytes(20_000), ()))], "movie", {"a": DIGEST})
    assert {each.function for each in cache.list()} == {"summary", "movie"}


def test_a_key_keeps_all_its_records(cache):
    shelf = fill(cache)
    shelf.add([(KEYS[0], each) for each in RESULTS[1:]], "f", {})
    shelf.refresh()
    assert (shelf.find_all([KEYS[0], b"?" * 16]), len(shelf)) == ([RESULTS[::-1], []], 4)


def test_a_common_record_is_written_once_and_again_after_clearing(cache):
    common = (b"c" * 16, (b"states", ()))
    shelf = cache._shelf("f", DIGEST)
    for _ in range(2):
        for number in range(3):
            shelf.add([(number.to_bytes(16), (b"result", ()))], "f", {}, [common])
        assert in_another_program(shelf).find_all([common[0]]) == [[common[1]]]
        cache.clear()


def test_a_program_without_a_limit_keeps_the_one_that_was_chosen(cache, tmp_path, monkeypatch):
    monkeypatch.setattr("parallelz.cache.storage.BYTES_MAX", 1000)
    for name in "abc":
        fill(Cache(tmp_path, bytes_max="200GB"), name)
    fill(cache, "d")
    assert (len(cache.list()), cache.bytes_max) == (4, 200 * 1000**3)


def test_data_that_others_could_have_written_is_not_read(cache):
    shelf = fill(cache)
    (file,) = shelf.path.glob("*.log")
    assert not any(access_of(each).is_open for each in (file, *file.parents[:2]))
    set_mode(file, 0o666)
    assert in_another_program(shelf).find(KEYS) == [None] * 4


@pytest.mark.posix(reason="it uses owners and modes of files")
def test_the_cache_of_another_user_is_refused(cache, monkeypatch):
    owner = fill(cache).path.stat().st_uid
    monkeypatch.setattr(os, "geteuid", lambda: owner + 1)
    with pytest.raises(CannotCache, match="belongs to another user"):
        cache._shelf("f", DIGEST)


def test_listing_and_clearing_leave_other_files_and_formats_alone(cache, tmp_path, capsys):
    others = [tmp_path / "notes.txt", tmp_path / "parallelz-cache-2"]
    for path in others:
        path.touch()
    fill(cache, "<lambda>")
    fill(cache, "f")
    fill(cache, "f", bytes([1]) * 16)
    assert main(["cache", "--dir", str(tmp_path), "-o", "json"]) == 0
    listed = json.loads(capsys.readouterr().out)
    assert sorted((each["function"], each["result_count"]) for each in listed) == [
        ("<lambda>", 4),
        *[("f", 4)] * 2,
    ]
    assert main(["cache", "clear", "--dir", str(tmp_path), "--function", "f"]) == 0
    assert main(["cache", "--dir", str(tmp_path)]) == 0
    assert capsys.readouterr().out.count("<lambda>") == 1
    assert cache._shelf("f", DIGEST).find(KEYS) == [None] * 4
    assert cache.clear() > 0
    assert cache.list() == []
    assert all(path.exists() for path in others)


@pytest.mark.parametrize("action", ["list", "clear"])
def test_the_command_refuses_a_mistyped_folder(tmp_path, capsys, action):
    assert main(["cache", action, "--dir", str(tmp_path / "reslts")]) != 0
    assert f"no folder {tmp_path / 'reslts'}" in capsys.readouterr().err


def test_many_functions_do_not_each_measure_the_cache(cache, monkeypatch):
    fill(cache)
    monkeypatch.setattr("parallelz.cache.shelf.usage_of", None)
    assert fill(cache, "g").path.exists()


@pytest.mark.posix(reason="it changes the mode of a folder")
def test_nothing_is_added_to_a_shelf_that_was_opened_to_others_meanwhile(cache):
    shelf = in_another_program(fill(cache))
    before = set(shelf.path.iterdir())
    shelf.path.chmod(0o777)
    with pytest.raises(PermissionError, match="other users can write"):
        shelf.add([(b"k" * 16, RESULTS[0])], "f", {})
    assert set(shelf.path.iterdir()) == before
