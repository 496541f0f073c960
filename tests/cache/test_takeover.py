"""Taking over results is all or nothing, and never harms the version that has them."""

import itertools
import os
import random
import signal
import sys

import pytest

from parallelz import Cache
from parallelz.cache import takeover
from parallelz.cache.shelf import Shelf, auxiliary_key
from parallelz.cache.versions import Version

OLD, NEW = (Version("f", bytes([k]) * 16, {"the code of f": bytes([k])}, {}) for k in (1, 2))
KEYS = [bytes([number]) * 16 for number in range(12)]
VALUE = bytes(2000)


def opened(cache, version):
    shelf = Shelf(cache._shelf("f", version.digest).path, cache.bytes_max)
    shelf.refresh()
    return shelf


def filled(cache):
    for keys in itertools.batched(KEYS, 3, strict=True):  # each in a log of its own
        opened(cache, OLD).add([(key, (VALUE, ())) for key in keys], "f", OLD.parts)
    return cache


def take(cache, how):
    shelf, earlier = opened(cache, NEW), opened(cache, OLD)
    if how == "link":
        takeover.link_logs(shelf, NEW, earlier, earlier.logs)
    else:
        takeover.copy_results(shelf, NEW, earlier, {key: key for key in KEYS[::2]})


def count_in(cache, version):
    return sum(each[0] == VALUE for each in opened(cache, version).find(KEYS) if each)


def start(cache, how, step_count=-1, file_bytes_max=None):
    """Take the results in a fork, which is killed after so many calls of built-in functions."""
    if pid := os.fork():
        return pid
    try:
        if file_bytes_max is not None:  # writing then fails as on a full disk
            import resource

            signal.signal(signal.SIGXFSZ, signal.SIG_IGN)
            resource.setrlimit(resource.RLIMIT_FSIZE, (file_bytes_max, file_bytes_max))
        steps = itertools.count()

        def count(frame, event, _):
            is_step = event == "c_return" and frame.f_globals is vars(takeover)
            if is_step and next(steps) == step_count:
                os.kill(os.getpid(), signal.SIGKILL)

        sys.setprofile(count)
        take(cache, how)
    finally:
        os._exit(0)


@pytest.mark.slow
@pytest.mark.forks
@pytest.mark.linux(reason="forks")
@pytest.mark.parametrize(("how", "count", "steps_max"), [("link", 12, 20), ("copy", 6, 110)])
def test_a_kill_or_a_full_disk_leaves_all_or_nothing(
    tmp_path, monkeypatch, how, count, steps_max
):
    chance, outcomes = random.Random(1), set()
    for number in range(30):
        cache = filled(Cache(tmp_path / str(number)))
        limit = chance.choice([None, None, chance.randrange(15_000)])
        pids = [start(cache, how, chance.randrange(steps_max), limit)]
        pids += [start(cache, how)] if number % 3 == 0 else []
        for pid in pids:
            os.waitpid(pid, 0)
        outcomes.add(found := count_in(cache, NEW))
        assert found == count or (found == 0 and len(pids) == 1)
        with monkeypatch.context() as later:
            later.setattr(takeover, "ABANDONED_S", -1)
            take(cache, how)
        assert (count_in(cache, OLD), count_in(cache, NEW)) == (12, count)
        assert not [*cache.directory.rglob("*.pending")]
    assert outcomes == {0, count}


def test_a_batch_that_is_dropped_during_the_listing_does_not_count(tmp_path, monkeypatch):
    cache = filled(Cache(tmp_path))
    take(cache, "copy")
    shelf = opened(cache, NEW)
    (log,) = shelf.present_logs()
    mark = log.name.removesuffix(".log").rpartition("_")[2] + takeover.PENDING
    listdir = os.listdir
    monkeypatch.setattr(os, "listdir", lambda path: [*listdir(path), mark])  # renamed since
    assert shelf.present_logs() == []


def test_a_copy_needs_room_but_never_deletes_its_source(tmp_path):
    filled(Cache(tmp_path))
    with pytest.raises(OSError, match="exceed the limit"):
        take(cache := Cache(tmp_path, bytes_max=30_000), "copy")
    assert (count_in(cache, OLD), count_in(cache, NEW)) == (12, 0)
    cache = Cache(tmp_path, bytes_max=45_000)
    cache._shelf("g", bytes(16)).add([(KEYS[0], (bytes(15_000), ()))], "g", OLD.parts)
    take(cache, "copy")
    assert sorted(each.result_count for each in cache.list()) == [6, 12]


def test_a_result_with_notes_is_copied_to_its_new_key_and_no_other_is(tmp_path):
    cache, (old, other, new), mark = Cache(tmp_path), KEYS[:3], auxiliary_key(b"mark")
    records = [(mark, (b"output", ()))]
    for key in old, other:
        records += [(auxiliary_key(key, b"Notes"), (VALUE, ())), (key, (b"Notes", ()))]
    opened(cache, OLD).add(records, "f", OLD.parts)
    takeover.copy_results(shelf := opened(cache, NEW), NEW, opened(cache, OLD), {old: new})
    assert {key for key, _ in shelf.records()} == {mark, new, auxiliary_key(new, b"Notes")}
