"""Versions of a function can be told apart, deleted one by one, and share their results."""

from __future__ import annotations

import json
import os
import pickle
import platform

import pytest

import parallelz
from parallelz import Cache
from parallelz.cache import storage
from parallelz.cache.edits import edit_text, edits_among, is_edit, python_of, word_for
from parallelz.cache.shelf import Shelf
from parallelz.cache.storage import CacheAsOf, CacheEntry
from parallelz.cache.takeover import link_logs, logs_to_take
from parallelz.cache.versions import Version
from parallelz.cli.ipclusterz import main

KEYS = [bytes([number]) * 16 for number in range(4)]
CODE, DEFAULTS = "the code of f", "a default argument of f"


def version(number, more=(), **defaults):
    parts = {CODE: bytes([number]), **dict(more)}
    if defaults:
        parts[DEFAULTS] = repr(defaults).encode()
    return Version("f", bytes([number]) * 16, parts, {"f": defaults} if defaults else {})


def fill(cache, which, keys, value=b"result"):
    shelf = cache._shelf("f", which.digest)
    shelf.add([(key, (value, ())) for key in keys], "f", which.parts, (), which.defaults)
    for path in (
        shelf.path,
        *shelf.path.glob("[0-9a-f]*[0-9a-f].log"),
        shelf.path / "about.json",
    ):
        os.utime(path, (10**9 + which.digest[0],) * 2)
    return shelf


def accept(cache, before, now):
    shelf = cache._shelf("f", now.digest)
    earlier = CacheAsOf(cache, before).earlier
    link_logs(shelf, now, earlier, earlier.present_logs())
    return shelf


def values_in(shelf):
    (other := Shelf(shelf.path, shelf.bytes_max)).refresh()
    assert other.find(KEYS) == shelf.find(KEYS), "another program sees other results"
    return [each and each[0] for each in shelf.find(KEYS)]


@pytest.fixture
def cache(tmp_path):
    return Cache(tmp_path)


@pytest.mark.parametrize(
    ("before", "now", "is_wanted"),
    [
        (version(1), version(2), True),
        (version(1), version(2, {"the global variable 'x'": b"1"}), True),
        (version(1, {"the version of scipy": b"1"}), version(2), True),
        (version(1), version(2, shift="0"), True),
        (version(1), version(1, {"the setting lib.dt": b"1"}), True),
        (version(1, {"the input m.N": b"1"}), version(1, {"the input m.N": b"2"}), False),
        (version(1, scale="1"), version(2, scale="1", shift="0"), True),
        (version(1, scale="1"), version(2, scale="2"), False),
        (version(1, scale="1"), version(2, scale="2", shift="0"), False),
        (version(1), version(2, {"the seed": b"1"}), False),
        (version(1), version(2, {"your change to config.N": b"1"}), False),
        (version(1), version(1, {"the global variable 'x'": b"1"}), False),
        *(
            (version(1, {label: b"1"}), version(2, {label: b"2"}), False)
            for label in ("the global variable 'x'", "the seed")
        ),
        (
            version(1, {"the version of scipy": b"1"}),
            version(1, {"the version of scipy": b"2"}),
            True,
        ),
    ],
)
def test_only_code_and_versions_may_differ_in_an_edit(before, now, is_wanted):
    assert is_edit(before, now) is is_wanted


def under(python, number, more=()):
    made = version(number, {"the version of Python": python.encode(), **dict(more)})
    return made._replace(more={"made_with": {"Python": python}})


def test_of_another_python_only_the_last_used_version_with_this_seed_is_offered():
    now = under("3.15.1", 1, {"the global variable 'x'": b"1"})
    seeded, patch = under("3.11.7", 2, {"the seed": b"1"}), under("3.15.0", 1)
    last = under("3.11.7", 3, {"the global variable 'x'": b"2"})
    assert [*edits_among([seeded, last, under("3.11.7", 4), patch], now)] == [last, patch]
    assert edit_text(last, now) == (
        "Python is 3.15.1, not 3.11.7, so edits of your code cannot be seen,"
        " the global variable 'x' has changed"
    )
    assert edit_text(patch, now).startswith("Python is 3.15.1, not 3.15.0, the global")


def test_python_is_known_from_its_digest_alone(cache):
    parallelz.map(abs, [1], cache=cache, context="threads", progress=False)
    [stored] = cache._versions("abs")
    assert python_of(stored._replace(more={})) == platform.python_version()


def test_the_word_for_an_edit_depends_on_both_ends():
    pairs = [(1, 2), (2, 1), (1, 3), (3, 2)]
    assert len({word_for(bytes([a]), bytes([b])) for a, b in pairs}) == len(pairs)


def test_an_entry_says_what_has_changed_and_is_deleted_alone(cache):
    fill(cache, version(1, scale="1"), KEYS)
    fill(cache, version(2, scale="1"), KEYS[:1])
    assert [*cache._versions("f")] == [version(2, scale="1"), version(1, scale="1")]
    latest, earlier = cache.list()
    assert (latest.changes, earlier.changes) == ("", "the code of f has changed")
    assert cache.clear(earlier) == earlier.nbytes
    assert cache.list() == [latest]
    for wrong in ([latest], (*latest,), 3):
        with pytest.raises(TypeError, match="one entry of list"):
            cache.clear(wrong)
    assert cache.clear(CacheEntry(*latest[:4])) == 0
    assert pickle.loads(pickle.dumps(latest)) == latest


def test_the_command_line_deletes_one_version(cache, capsys):
    fill(cache, version(1), KEYS)
    fill(cache, version(2), KEYS[:1])
    command = ["cache", "--dir", str(cache.directory)]
    latest, earlier = cache.list()
    assert main(command) == 0
    assert f"{earlier.version}  f; since then, the code of f has" in capsys.readouterr().out
    assert main([*command, "clear", "--version", "12345"]) == 1
    assert "has no version '12345'" in capsys.readouterr().err
    assert main([*command, "clear", "--version", earlier.version]) == 0
    capsys.readouterr()
    assert main([*command, "--output", "json"]) == 0
    assert [row["version"] for row in json.loads(capsys.readouterr().out)] == [latest.version]


@pytest.mark.parametrize("has_links", [True, False])
def test_accepted_results_survive_pruning_and_later_edits(cache, monkeypatch, has_links):
    def fake_link(*_):
        raise PermissionError

    if not has_links:
        monkeypatch.setattr(os, "link", fake_link)
    fill(cache, version(1), KEYS[:2], b"first")
    fill(cache, version(2), KEYS[1:3], b"second")
    second = accept(cache, version(1), version(2))
    assert values_in(second) == [b"first", b"second", b"second", None]
    cache.clear(cache.list()[1])
    third = accept(cache, version(2), version(3))
    assert third.origins == {version(number).digest for number in (1, 2, 3)}
    assert logs_to_take(third, second.logs) == []
    cache.clear(cache.list()[1])
    assert values_in(third)[::2] == [b"first", b"second"]
    assert [(each.result_count, each.accepted_count) for each in cache.list()] == [(3, 3)]


def test_the_result_of_the_latest_code_wins(cache):
    first = fill(cache, version(1), KEYS[:2], b"first")
    fill(cache, version(2), KEYS[1:3], b"second")
    second = accept(cache, version(1), version(2))
    assert values_in(accept(cache, version(2), version(3)))[:2] == [b"first", b"second"]
    assert {each.name for each in logs_to_take(first, second.logs)} == {
        k.name for k in second.path.glob("????????????????.log")
    }
    first.add([(key, (b"late", ())) for key in KEYS[2:]], "f", {})  # the old code still runs
    second.refresh()
    assert values_in(second) == [b"first", b"second", b"second", None], "nobody accepted it"


def test_accepting_takes_no_room_in_a_full_cache(tmp_path):
    cache = Cache(tmp_path, bytes_max=30_000)
    other = cache._shelf("other", bytes(16))
    other.add([(KEYS[0], (bytes(8000), ()))], "other", {CODE: b""})
    for path in (other.path, *other.path.iterdir()):
        os.utime(path, (1, 1))
    fill(cache, version(1), KEYS[:2], bytes(8000))
    accept(cache, version(1), version(2)).add([(KEYS[2], (bytes(4000), ()))], "f", {})
    assert [each.result_count for each in cache.list()] == [3, 2, 1]
    assert sum(each.nbytes for each in cache.list()) < cache.bytes_max


def test_deleting_one_version_reads_no_other(cache, monkeypatch):
    for number in range(1, 6):
        fill(cache, version(number), KEYS)
    first, second, *others = cache.list()
    read, statuses_in = [], storage.statuses_in
    monkeypatch.setattr(storage, "statuses_in", lambda k: read.append(k) or statuses_in(k))
    assert cache.clear(first) == first.nbytes
    assert len(read) == 1
    assert cache.clear(second.version) == second.nbytes
    assert [each.version for each in cache.list()] == [each.version for each in others]


def test_looking_into_a_missing_folder_says_so_and_creates_none(tmp_path, capsys):
    assert parallelz.map(abs, [1], cache=tmp_path / "reslts", compute=False) == {}
    assert "reslts does not exist" in capsys.readouterr().err
    assert not (tmp_path / "reslts").exists()
