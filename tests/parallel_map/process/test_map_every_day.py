"""A day with `parallelz.map`: loops of maps, where they run, and their finished results."""

import contextlib
import functools
import itertools
import os
import signal
import sys
import time

import psutil
import pytest

import parallelz
from parallelz.client.maps import backlog
from parallelz.client.results.map_results import AsyncMapResult
from parallelz.display import progress
from parallelz.parallel_map import finished, start_notice
from parallelz.parallel_map.bare import lazy_run
from parallelz.parallel_map.cluster.providers import kept_cluster
from parallelz.parallel_map.map_call import default_cluster_options

quiet_map = functools.partial(parallelz.map, progress=False)
quiet_imap = functools.partial(parallelz.imap, progress=False)


@pytest.fixture(scope="module")
def client(block_client):
    return block_client


def test_a_loop_of_maps_shows_three_bars_and_those_that_last(monkeypatch, capsys):
    def is_shown(label, lasting_s=600):
        monkeypatch.setattr(progress, "LASTING_S", lasting_s)
        with progress.Bar(1, "task", label):
            pass
        return label in capsys.readouterr().err

    assert [is_shown("cost") for _ in range(5)] == [True] * 3 + [False] * 2
    assert is_shown("cost", lasting_s=0)
    assert is_shown("plot")
    monkeypatch.setenv("TQDM_DISABLE", "1")
    assert not is_shown("save", lasting_s=0)


def test_a_bar_of_unknown_length_only_counts():
    html = progress.Bar(0, "task", "stars", done=5)._html()
    assert (html.count("stars"), html.count("<progress")) == (1, 0)


def test_using_is_named_once_and_only_if_it_will_pay(capsys):
    notice = start_notice.StartNotice()
    for total_s, work_s, count in ((1.0, 0.8, 0), (0.02, 0.001, 0), (1.0, 0.6, 1)):
        for _ in range(99):
            notice.note_map(total_s, work_s)
        assert capsys.readouterr().err.count("parallelz.using") == count


@pytest.mark.process
@pytest.mark.linux(reason="only Linux has the fork server")
def test_the_kept_cluster_forks_its_replacements_without_any_library(monkeypatch):
    monkeypatch.setattr(kept_cluster, "is_interactive", lambda: True)
    for _ in range(2):
        (is_fork,) = quiet_map(
            lambda _: psutil.Process().cmdline() == psutil.Process().parent().cmdline(),
            [0],
            context="spawn",
        )
        assert is_fork


@pytest.mark.process
@pytest.mark.parametrize(("item_bytes", "result_bytes"), [(50_000, 0), (0, 50_000)])
def test_imap_passes_a_slow_item_until_memory_is_full(
    bare_or_block, tmp_path, monkeypatch, item_bytes, result_bytes
):
    def fit(number, _):
        (tmp_path / str(number)).touch()
        while not number and len(os.listdir(tmp_path)) < 20:
            time.sleep(0.01)
        time.sleep(0 if number else 0.5)  # so that a map without a limit would go further
        return number, bytes(result_bytes)

    for module in (backlog, lazy_run):
        monkeypatch.setattr(module, "WAITING_BYTES_MAX", 1_000_000)
    items = itertools.repeat(bytes(item_bytes))
    with quiet_imap(fit, itertools.count(), items, n=2) as results:
        next(results)
        assert 20 <= len(os.listdir(tmp_path)) <= 30
        assert [number for number, _ in itertools.islice(results, 40)] == [*range(1, 41)]


def drained(items):
    while items:
        yield items.pop(0)


@pytest.mark.process
@pytest.mark.parametrize(
    "input_of",
    [
        lambda todo: todo,
        lambda todo: (each for each in todo),
        lambda todo: map(int, drained(todo)),
        lambda todo: iter(lambda: todo.pop(0) if todo else None, None),
    ],
)
def test_a_slow_item_does_not_drain_an_input_that_the_loop_feeds(bare_or_block, input_of):
    def visit(page):
        time.sleep(0 if page else 0.5)
        return page

    todo, visited = [*range(20)], []
    for page in quiet_imap(visit, input_of(todo), n=2):
        visited.append(page)
        todo += [] if page else [20, 21]
    assert visited == [*range(22)]


@pytest.mark.parametrize("input_of", [list, iter, reversed])
def test_ordinary_inputs_may_be_read_early(input_of):
    waiting = backlog.Backlog(lambda: 2, [input_of([0] * 50)], ends_at_error=True)
    assert waiting.spare_count(0) == 50


@pytest.mark.process
def test_imap_ends_its_workers_and_its_bar_with_the_last_result(capsys):
    results = parallelz.imap(lambda _: os.getpid(), "abc", n=1, chunksize=2)
    pids = dict(zip("abc", results, strict=False))
    assert not psutil.pid_exists(pids["c"])
    assert "3/3" in capsys.readouterr().err


@pytest.mark.process
def test_imap_does_not_trust_a_length(client):
    class Estimated:
        def __len__(self):
            return 2

        def __iter__(self):
            return iter(range(4))

    with parallelz.using(client):
        assert [*quiet_imap(abs, Estimated())] == [0, 1, 2, 3]
        results = quiet_imap(pow, [2], itertools.count(3), strict=True)
        assert next(results) == 8
        with pytest.raises(ValueError, match="longer"):
            next(results)


@pytest.mark.process
def test_a_prompt_keeps_finished_results(client, monkeypatch):
    def advice_after(items):
        with parallelz.using(client), pytest.raises(ZeroDivisionError) as raised:
            quiet_map(lambda x: 6 // x, items, chunksize=9)
        return raised.value.__notes__[-1]

    monkeypatch.setattr(finished, "running_shell", lambda: None)
    monkeypatch.setattr(finished, "is_interactive", lambda: True)
    assert advice_after([1, 0]).endswith("import parallelz; parallelz.finished_results().")
    monkeypatch.setattr(sys.modules["__main__"], "pz", parallelz, raising=False)
    assert (
        advice_after([2, 3, 0])
        == "2 results had finished. Get them with pz.finished_results()."
    )
    advice_after([0])
    assert parallelz.finished_results() == {0: 3, 1: 2}
    parallelz.finished_results().clear()
    monkeypatch.setattr(finished, "is_interactive", lambda: False)
    assert advice_after([1, 0]).endswith("to get it from error.results.")
    with pytest.warns(parallelz.UsageWarning, match="In a script"):
        assert parallelz.finished_results() == {}


@pytest.mark.process
@pytest.mark.parametrize(("presses", "results"), [(1, {0: 6}), (2, {})])
def test_collecting_survives_one_ctrl_c(client, monkeypatch, presses, results):
    take = AsyncMapResult._take_finished

    def take_slowly(*arguments):
        for _ in range(presses):
            signal.raise_signal(signal.SIGINT)
        return take(*arguments)

    monkeypatch.setattr(AsyncMapResult, "_take_finished", take_slowly)
    with parallelz.using(client), pytest.raises(KeyboardInterrupt) as raised:
        quiet_map(lambda x: 6 // x, [1, 0], chunksize=2)
    assert raised.value.results == results
    assert signal.getsignal(signal.SIGINT) is signal.default_int_handler


@pytest.mark.process
def test_a_map_does_not_leave_its_cluster_in_silence(client, monkeypatch):
    options = {"threads": 1}
    parallelz.using(client)
    with pytest.raises(parallelz.UsageWarning, match="without `with`"):
        quiet_map(abs, [1])
    with parallelz.using(client), pytest.raises(parallelz.ClusterWarning, match="`using`"):
        quiet_map(abs, [1], cluster_options=options)
    decorated = parallelz.using(client)(quiet_map)
    monkeypatch.setenv("PARALLELZ_MAP_OPTIONS", '{"n": -1}')
    assert default_cluster_options() == {"n": parallelz.cores()}
    with pytest.raises(parallelz.ClusterWarning, match="PARALLELZ_MAP_OPTIONS"):
        quiet_map(abs, [1], cluster_options=options)
    for _ in range(2):
        assert decorated(lambda _: os.getpid(), [0])[0] in client[:].apply_sync(os.getpid)


def test_a_count_of_workers_in_quotes_is_taken_as_a_number(monkeypatch):
    monkeypatch.setenv("PARALLELZ_MAP_OPTIONS", '{"n": "1"}')
    assert len({*quiet_map(lambda _: os.getpid(), range(4))}) == 1
    monkeypatch.setenv("PARALLELZ_MAP_OPTIONS", '{"n": "two"}')
    with pytest.raises(ValueError, match="PARALLELZ_MAP_OPTIONS"):
        quiet_map(abs, [1])


def test_a_misspelt_profile_gets_a_warning(monkeypatch, tmp_path):
    monkeypatch.setenv("IPYTHONDIR", str(tmp_path))
    (tmp_path / "profile_batch").mkdir()
    monkeypatch.setenv("PARALLELZ_MAP_OPTIONS", '{"profile": "bacth"}')
    for block in (contextlib.nullcontext, parallelz.using):
        with pytest.raises(parallelz.ClusterWarning, match="Did you mean 'batch'"), block():
            quiet_map(abs, [1])


@pytest.mark.process
def test_using_takes_a_negative_n():
    with parallelz.using(n=-parallelz.cores()):
        assert len({*quiet_map(lambda _: os.getpid(), range(9))}) == 1


@pytest.mark.process
@pytest.mark.forks
def test_an_open_dataset_of_h5py_gets_advice_that_works(tmp_path):
    h5py = pytest.importorskip("h5py")
    with h5py.File(tmp_path / "a.h5", "w") as file:
        file["x"] = [1, 2]
    with h5py.File(tmp_path / "a.h5") as file:
        with pytest.raises(parallelz.SerializationError) as caught:
            quiet_map(lambda each: each[:].sum(), [file["x"]])
        assert "pass copy=False" in " ".join(caught.value.__notes__)
        assert quiet_map(lambda each: each[:].sum(), [file["x"]], copy=False) == [3]
