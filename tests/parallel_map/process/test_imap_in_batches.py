"""`parallelz.imap` reads quick items and hands out their results in batches, unnoticed."""

import functools
import gzip
import itertools
import os
import time

import numpy as np
import pytest

import parallelz
from parallelz.client.maps import imap
from parallelz.items.spare_items import is_fixed, spare_count
from parallelz.parallel_map import slow_maps, window
from parallelz.parallel_map.bare import lazy_run
from parallelz.system.unsharing.files import OpenFiles

pytestmark = pytest.mark.process
needs_forks = pytest.mark.linux(reason="only forks share the program's files")
needs_pread = pytest.mark.skipif(not hasattr(os, "pread"), reason="files are read line by line")
quiet_imap = functools.partial(parallelz.imap, n=2, progress=False)


@pytest.fixture
def quick_tasks(bare_or_block, monkeypatch):
    """Let all tasks count as quick, on any machine."""
    monkeypatch.setattr(imap, "STEP_S", 1e6)
    monkeypatch.setattr(window, "STEP_S", 1e6)


@pytest.fixture
def numbers(tmp_path):
    (path := tmp_path / "numbers.txt").write_text("".join(f"{k:99}\n" for k in range(2000)))
    with path.open() as file:
        yield file


@pytest.mark.usefixtures("quick_tasks")
@pytest.mark.parametrize(
    ("input_of", "ahead"),
    [
        pytest.param(lambda file: file, range(9, 129), marks=needs_pread, id="file"),
        pytest.param(lambda _: itertools.count(), range(9, 129), id="count"),
        pytest.param(lambda _: iter(range(2000)), range(9, 129), id="iterator"),
        pytest.param(lambda file: (line for line in file), range(9), id="generator"),
    ],
)
def test_only_spare_items_are_read_far_ahead(numbers, input_of, ahead, monkeypatch):
    # On a busy machine, any item may be slow, and the map would go on past it.
    monkeypatch.setattr(lazy_run, "WAITING_PER_WORKER_MAX", 0)
    items = input_of(numbers)
    with quiet_imap(int, items) as results:
        # A long batch may empty the window, but not at two places that are so close.
        assert [*itertools.islice(results, 880)] == [*range(880)]
        taken = int(next(items))
        others = [k for k in range(880, 901) if k != taken]
        assert [*itertools.islice(results, 20)] == others[:20]
    assert max(taken - 880, int(next(items)) - 901) in ahead


@needs_pread
def test_pipes_compressed_files_and_generators_have_no_spare_items(numbers, tmp_path):
    (packed := tmp_path / "numbers.gz").write_bytes(gzip.compress(b"1\n" * 99))
    reader, writer = os.pipe()
    with open(reader) as pipe, open(writer, "w"), gzip.open(packed, "rt") as unpacked:
        for items in (pipe, unpacked, enumerate(line for line in numbers)):
            assert spare_count([items], 0) == 0
    assert spare_count([enumerate(numbers)], 0) > 500
    assert int(next(numbers)) == 0
    assert spare_count([zip(*[iter(range(10))] * 2, strict=True)], 0) == 5
    assert not is_fixed(enumerate(map(abs, [1])))


@pytest.mark.usefixtures("quick_tasks")
@pytest.mark.parametrize("pairs_of", [enumerate, lambda rows: zip(itertools.count(), rows)])
def test_tasks_see_an_edit_of_an_item_beyond_four_for_each_worker(pairs_of):
    rows = [[0] for _ in range(900)]
    for k, depth in quiet_imap(lambda pair: (pair[0], pair[1][0]), pairs_of(rows)):
        assert depth == k // 20
        if k + 20 < len(rows):
            rows[k + 20][0] = depth + 1


@pytest.mark.usefixtures("quick_tasks")
@pytest.mark.parametrize("ordered", [True, False])
@pytest.mark.parametrize("input_of", [lambda todo: todo, iter, lambda todo: (k for k in todo)])
def test_a_loop_that_feeds_its_list_gets_all_items(input_of, ordered):
    todo, visited = [*range(12)], []
    for page in quiet_imap(abs, input_of(todo), ordered=ordered):
        visited.append(page)
        todo += [len(todo)] * (len(todo) < 600)
    assert sorted(visited) == [*range(600)]


@pytest.mark.usefixtures("quick_tasks")
def test_a_loop_that_feeds_its_file_gets_all_lines(numbers):
    visited = []
    with open(numbers.name, "a", buffering=1) as more:
        for page in quiet_imap(int, numbers):
            visited.append(page)
            more.write(f"{page + 12}\n" * (1988 <= page < 2288))
    assert visited == [*range(2300)]


class Unpicklable:  # unlike a lock, which forks have inherited
    def __reduce__(self):
        raise TypeError("it stays here")


@pytest.mark.usefixtures("quick_tasks")
@pytest.mark.parametrize("chunksize", [None, 64])
@pytest.mark.parametrize(
    ("bad", "error"), [("x", ValueError), (Unpicklable(), parallelz.SerializationError)]
)
def test_an_error_comes_at_its_item(chunksize, bad, error):
    found = []
    with pytest.raises(error):
        found += quiet_imap(int, [*range(640), bad, *range(99)], chunksize=chunksize)
    assert found == [*range(640)]


@pytest.mark.usefixtures("quick_tasks")
def test_an_error_of_the_input_follows_all_earlier_results(tmp_path):
    (path := tmp_path / "damaged.txt").write_bytes(b"12345678\n" * 3000 + b"\xff\n" * 9999)
    counts = []
    for mapper in (map, quiet_imap):
        found = []
        with path.open(encoding="utf-8") as file, pytest.raises(UnicodeDecodeError):
            found += mapper(len, file)
        counts.append(len(found))
    assert counts[0] == counts[1] > 0


@pytest.mark.usefixtures("quick_tasks")
def test_a_loop_may_leave_in_the_last_chunk():
    with quiet_imap(abs, range(9), chunksize=9) as results:
        assert next(results) == 0
    assert [*results] == []


@needs_forks
@pytest.mark.forks
@pytest.mark.usefixtures("back_end")
def test_files_are_flushed_once_for_each_chunk_and_before_later_tasks(tmp_path, monkeypatch):
    def is_written(k):
        return k < 900 or f"{k - 900}\n" in (tmp_path / "done.txt").read_text()

    flushes, resume = [], OpenFiles.resume
    monkeypatch.setattr(OpenFiles, "resume", lambda files: flushes.append(resume(files)))
    with (tmp_path / "done.txt").open("w") as done:
        lazy = (k for k in range(1500))
        for k, has_seen in enumerate(quiet_imap(is_written, lazy, chunksize=100)):
            assert has_seen
            print(k, file=done)
    assert 15 <= len(flushes) < 20


@needs_forks
@pytest.mark.forks
@pytest.mark.usefixtures("back_end")
def test_lines_stay_whole_if_both_the_loop_and_its_tasks_write_them(tmp_path):
    with (path := tmp_path / "log.txt").open("a") as log:
        for _ in quiet_imap(lambda _: print("task", file=log), range(60), chunksize=20, n=1):
            assert path.read_bytes().endswith(b"\n")
            print("x" * 9000, "loop", file=log)
    assert len(path.read_text().splitlines()) == 120


@pytest.mark.parametrize(
    ("samples", "is_told"),
    [
        ([(0.6, 0.01, 0.7)] * 5, True),
        ([(0.6, 0.9, 0.7)] * 9, False),
        ([(5.0, 2.0, 5.0)] * 9, False),
        ([(0.6, 0.01, 9.0)] * 9, False),
        ([(600.0, 0.01, 600.0)], False),
    ],
    ids=["short tasks", "real work", "busy host", "slow input or loop", "waiting for workers"],
)
def test_chunks_are_suggested_only_if_they_will_pay(samples, is_told):
    told = []
    short_tasks = slow_maps.ShortLazyTasks(lambda: told.append(True))
    for waited_s, work_s, total_s in samples:
        short_tasks._began_s = time.monotonic() - total_s
        short_tasks._cpu_s = time.process_time() - 0.2
        short_tasks.add(slow_maps.SAMPLE_COUNT, waited_s, work_s)
    assert bool(told) == is_told


def test_short_tasks_of_a_generator_get_the_advice(bare_or_block, monkeypatch, capsys):
    monkeypatch.setattr(slow_maps, "_topics", set())
    monkeypatch.setattr(slow_maps, "SLOW_S", 0.0)
    monkeypatch.setattr(slow_maps, "WAITING_SHARE_MIN", 0.0)
    for _ in quiet_imap(abs, (k for k in range(50_000))):
        if slow_maps._topics:
            break
    assert "Pass chunksize=100" in capsys.readouterr().err


@needs_forks
@pytest.mark.forks
@pytest.mark.usefixtures("back_end")
def test_lines_are_whole_already_before_a_task_writes_its_first(tmp_path):
    with (path := tmp_path / "log.txt").open("a") as log:
        for _ in quiet_imap(lambda k: k < 0 and log.write("rare\n"), range(9), chunksize=9):
            assert path.read_bytes()[-1:] in (b"", b"\n")
            print("x" * 9000, "loop", file=log)


@pytest.mark.usefixtures("quick_tasks")
def test_the_results_of_a_chunk_share_no_array():
    zeros = np.zeros(20_000)
    first, second = quiet_imap(lambda _: zeros, range(2), chunksize=2)
    first += 1
    assert not second.any()
