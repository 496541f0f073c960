"""Tasks that follow quiet ones share a blank record, and must still report what they use."""

from __future__ import annotations

import contextlib
import functools
import itertools
import os
import pickle
import posixpath
import socket
import sqlite3
import threading
import urllib.request
import warnings
import weakref
import zipfile
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from parallelz.cache.watching import entry_marks, filled_properties, leftovers, observing
from parallelz.cache.watching.file_events import Files
from parallelz.cache.watching.observing import STOPPED_TEXT
from parallelz.cache.watching.worker_observer import WorkerObserver
from parallelz.serialize.fingerprints.agreement import (
    MAIN,
    Expected,
    Report,
    Reported,
    report_in,
)
from parallelz.serialize.fingerprints.uses import CONTENT, SIZE, Surroundings

Observe = Callable[..., WorkerObserver]
_digests = (b"%d" % number for number in itertools.count())


@pytest.fixture
def observer_of(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Observe]:
    """Make observers for a script with the given variables, in a folder that has a.txt."""
    monkeypatch.chdir(tmp_path)
    Path("a.txt").write_text("1")
    made = []

    def make(cwd: str = "", **main: object) -> WorkerObserver:
        roots = [(MAIN, name) for name in main]
        expected = Expected("f", next(_digests), cwd, roots, {}, [], [], {}, False)
        made.append(WorkerObserver(expected, main))
        return made[-1]

    yield make
    for each in made:
        each.leave()


def report_of(result: object) -> Report:
    report = report_in(pickle.dumps(result, 5), ())
    assert report is not None
    return report


def after_quiet_tasks(
    observer: WorkerObserver, task: Callable[..., object], **counters: Callable[[], Any]
) -> Callable[..., Any]:
    counters = {"count_stops": lambda: 0, **counters}
    assert [*map(observer.wrap(abs, **counters), [-1, -2, -3])] == [1, 2, 3]
    return observer.wrap(task, **counters)


def test_quiet_tasks_share_a_record(
    observer_of: Observe, monkeypatch: pytest.MonkeyPatch
) -> None:
    observer = observer_of()
    length = after_quiet_tasks(observer, len)
    monkeypatch.setattr(observer, "begin", lambda _: pytest.fail("it has made a record"))
    assert [*map(length, ["word", "", {"name": "x", "n": 1}, ("a", 2.0), [["b"]]])] == [
        4,
        0,
        2,
        2,
        1,
    ]


@pytest.mark.parametrize(
    ("task", "use"),
    [
        (lambda: Path("a.txt").read_text(), (CONTENT, "a.txt")),
        (lambda: os.path.exists("b.txt"), (SIZE, "b.txt")),
        (lambda: Path("b.txt").write_text(""), (CONTENT, "b.txt")),
    ],
)
def test_a_file_counts_only_for_the_task_that_uses_it(
    observer_of: Observe, task: Callable[[], object], use: tuple[int, str]
) -> None:
    observer = observer_of()
    assert [*report_of(after_quiet_tasks(observer, task)()).uses] == [use]
    after_quiet_tasks(observer, task)


@pytest.mark.parametrize(
    "item", ["a.txt", "./a.txt", Path("a.txt"), {"k": "a.txt"}, [["a.txt"]]]
)
def test_a_file_that_an_item_names_counts(observer_of: Observe, item: object) -> None:
    observer = observer_of()
    assert (CONTENT, "a.txt") in report_of(after_quiet_tasks(observer, bool)(item)).uses
    by_keyword = after_quiet_tasks(observer, lambda name: 0)
    assert (CONTENT, "a.txt") in report_of(by_keyword(name=item)).uses


def test_a_file_that_compiled_code_creates_is_an_output(observer_of: Observe) -> None:
    connection = sqlite3.connect(":memory:")
    save = after_quiet_tasks(
        observer_of(), lambda k: bool(connection.execute("vacuum into ?", [k]))
    )
    assert report_of(save("copy")).written == ["copy"]
    connection.close()


@pytest.mark.parametrize("item", [1, "4 km/h"])
def test_a_table_that_a_failed_task_has_loaded_counts(
    observer_of: Observe, item: object
) -> None:
    @functools.cache
    def table() -> str:
        return Path("a.txt").read_text()

    def convert(value: object) -> str:
        text = table()
        if value == item:
            raise ValueError(value)
        return text

    observed = after_quiet_tasks(observer_of(table=table), convert)
    with pytest.raises(ValueError, match=str(item)):
        observed(item)
    assert (CONTENT, "a.txt") in report_of(observed(2)).uses


def test_a_task_without_the_table_does_not_hide_it(observer_of: Observe) -> None:
    table = functools.cache(lambda: Path("a.txt").read_text())
    observed = after_quiet_tasks(observer_of(table=table), lambda k: k and table())
    results = [observed(k) for k in (1, 0, 0, 1)]
    assert results[1:3] == [0, 0]
    assert (CONTENT, "a.txt") in report_of(results[3]).uses


def test_a_stop_keeps_that_result_out(observer_of: Observe) -> None:
    stops: list[int] = []
    observed = after_quiet_tasks(observer_of(), stops.extend, count_stops=stops.__len__)
    assert report_of(observed([1])).objection == STOPPED_TEXT
    assert observed([]) is None


def test_an_objection_keeps_that_result_out(observer_of: Observe) -> None:
    texts = [""]
    observed = after_quiet_tasks(observer_of(), texts.append, objection=lambda: texts[-1])
    assert report_of(observed("it has drawn")).objection == "it has drawn"
    assert observed("") is None


def test_a_secret_is_found_beside_an_object_without_a_pickle(observer_of: Observe) -> None:
    key = "a-made-up-key-for-today"

    def task(text: str) -> object:
        with urllib.request.urlopen("data:,"):
            return threading.Lock(), (k for k in "ab"), text

    observed = after_quiet_tasks(observer_of(api_key=key), task)
    assert [*observed("harmless")[1]] == ["a", "b"]
    assert isinstance(observed(key), Reported)


def test_a_library_s_failed_request_does_not_count(observer_of: Observe) -> None:
    source = "def check(url):\n    with suppress(OSError):\n        opener.open(url)"
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        url = f"http://127.0.0.1:{closed.getsockname()[1]}"
        results = []
        for module in ("some_library", "__main__"):
            names = {"__name__": module, "suppress": contextlib.suppress, "opener": opener}
            exec(source, names)
            results.append(after_quiet_tasks(observer_of(), names["check"])(url))
    assert results[0] is None
    assert "received no response" in report_of(results[1]).objection


def test_another_working_directory_is_noticed(observer_of: Observe) -> None:
    os.mkdir("inner")
    observed = after_quiet_tasks(observer_of(os.getcwd()), lambda k: k and os.chdir("inner"))
    observed(1)
    assert "inner, and your program in" in report_of(observed(0)).objection


def test_hooks_stay_until_the_last_task_has_ended(observer_of: Observe) -> None:
    original, observer = os.stat, observer_of()

    def task() -> bool:
        observer.leave()  # as if the engine ran another function while this one waits
        return posixpath.exists("b.txt")

    assert (SIZE, "b.txt") in report_of(after_quiet_tasks(observer, task)()).uses
    assert os.stat is original


def holds(report: Report) -> bool:
    here = Surroundings(os.getcwd())
    return all(itertools.starmap(here.has, report.uses.items()))


def test_a_look_at_a_small_file_depends_on_its_content_only(observer_of: Observe) -> None:
    report = report_of(after_quiet_tasks(observer_of(), lambda: os.path.isfile("a.txt"))())
    # As `CONTENT`, it would stand for a folder in which compiled code may read other files.
    assert [*report.uses] == [(SIZE, "a.txt")]
    os.utime("a.txt", (1, 1))
    assert holds(report)
    Path("a.txt").write_text("9")
    assert not holds(report)


@pytest.mark.parametrize("is_opened", [False, True])
def test_a_look_at_a_large_file_depends_on_its_time(
    observer_of: Observe, is_opened: bool
) -> None:
    Path("a.txt").write_bytes(bytes(2**20))

    def task() -> bool:
        return os.path.isfile("a.txt") and is_opened and bool(Path("a.txt").read_bytes())

    report = report_of(after_quiet_tasks(observer_of(), task)())
    assert report.uses[SIZE, "a.txt"][1] == b""
    assert holds(report)
    os.utime("a.txt", (1, 1))
    assert holds(report) == is_opened


@pytest.mark.parametrize(
    "names", [os.listdir, lambda: Path().glob("*.txt"), lambda: Path().rglob("*.txt")]
)
def test_a_walk_that_tests_names_depends_on_no_content(
    observer_of: Observe, names: Callable[[], Any]
) -> None:
    walk = after_quiet_tasks(observer_of(), lambda: sum(map(os.path.isfile, names())))
    report = report_of(walk())
    Path("a.txt").write_text("9")
    assert (SIZE, "a.txt") in report.uses
    assert holds(report)


@pytest.mark.parametrize("is_seen", [False, True])
def test_a_task_may_replace_an_output_after_a_look(observer_of: Observe, is_seen: bool) -> None:
    def task() -> None:
        if os.path.exists("a.txt"):
            Path("a.txt").write_text("9") if is_seen else file.write(b"9")

    with open("a.txt", "r+b", buffering=0) as file:
        report = report_of(after_quiet_tasks(observer_of(), task)())
    assert not report.objection
    assert holds(report)


def stations_of(count: int) -> list[Any]:
    source = """if True:
        class Station:
            def __init__(self, name): self.name = name
            @functools.cached_property
            def rate(self): return Path(self.name).read_text()
    """
    names: dict[str, Any] = {"__name__": "__main__", "functools": functools, "Path": Path}
    exec(source, names)
    for k in range(count):
        Path(f"{k}.txt").write_text("1")
    return [names["Station"](f"{k}.txt") for k in range(count)]


def test_a_property_that_an_earlier_map_has_filled_depends_on_its_old_file(
    observer_of: Observe,
) -> None:
    stations = stations_of(1)
    for text in "119":
        Path("0.txt").write_text(text)
        observer = observer_of(stations=stations)
        result = observer.wrap(lambda: stations[0].rate, lambda: 0)()
        observer.leave()
        assert pickle.loads(pickle.dumps(result)) == "1"  # as in a loop
        assert [*report_of(result).uses] == [(CONTENT, "0.txt")]
        assert holds(report_of(result)) == (text == "1")


def test_properties_of_many_files_keep_their_values(
    observer_of: Observe, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(observing, "REMEMBERED_MAX", 2)
    monkeypatch.setattr(filled_properties, "KEPT_MIN", 1)
    stations = stations_of(6)
    rate = observer_of(stations=stations).wrap(lambda k: stations[k].rate, lambda: 0)
    rate(0)
    stations[0].rate = "corrected"
    assert [len(report_of(rate(k)).uses) for k in range(1, 6)] == [2, 3, 3, 3, 3]
    assert [vars(each).get("rate") for each in stations[:3]] == ["corrected", "1", "1"]


def test_tasks_that_draw_from_a_cohort_depend_on_all_its_files(
    observer_of: Observe, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(observing, "REMEMBERED_MAX", 2)
    stations = stations_of(12)
    rates = observer_of(stations=stations).wrap(
        lambda count: [each.rate for each in stations[:count]], lambda: 0
    )
    assert [len(report_of(rates(k)).uses) for k in (8, 11, 12, 12)] == [8, 11, 12, 12]


def test_one_property_of_many_files_is_loaded_once(
    observer_of: Observe, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(observing, "REMEMBERED_MAX", 2)
    stations = stations_of(3)
    source = """if True:
        class Survey:
            @functools.cached_property
            def rates(self): return [Path(each.name).read_text() for each in stations]
    """
    names: dict[str, Any] = {"__name__": "__main__", "functools": functools, "Path": Path}
    names["stations"] = stations
    exec(source, names)
    surveys = [names["Survey"]()]
    rate = observer_of(surveys=surveys).wrap(lambda k: surveys[0].rates[k], lambda: 0)
    rate(0)
    loaded = surveys[0].rates
    assert [len(report_of(rate(k)).uses) for k in (1, 2)] == [3, 3]
    assert surveys[0].rates is loaded


def test_a_changed_file_does_not_undo_an_edit_that_a_flag_records(observer_of: Observe) -> None:
    stations = stations_of(2)

    def scaled(k: int) -> str:
        if not getattr(stations[k], "is_scaled", False):
            stations[k].rate += "0"
            stations[k].is_scaled = True
        return str(stations[k].rate)

    rate = observer_of(stations=stations).wrap(scaled, lambda: 0)
    rate(0)
    rate(1)
    Path("1.txt").write_text("22")
    assert pickle.loads(pickle.dumps(rate(0))) == "10"
    assert not holds(report_of(rate(1)))


@pytest.mark.linux(reason="other systems do not tell how a file is open")
def test_an_output_that_is_still_open_keeps_a_result_out_of_the_cache(
    observer_of: Observe,
) -> None:
    with contextlib.ExitStack() as kept:

        def objection_to(opening: Callable[[], Any]) -> str:
            def task() -> None:
                kept.enter_context(contextlib.closing(opening()))

            return report_of(after_quiet_tasks(observer_of(), task)()).objection

        def closed_and_read() -> object:
            Path("read.txt").write_text("1")
            return Path("read.txt").open()

        assert "left a.zip open for writing" in objection_to(
            lambda: zipfile.ZipFile("a.zip", "w")
        )
        assert "left new.txt open" in objection_to(lambda: Path("new.txt").open("x"))  # noqa: SIM115
        assert not objection_to(lambda: Path("log.txt").open("a"))  # noqa: SIM115
        assert not objection_to(lambda: sqlite3.connect("runs.db"))
        assert not objection_to(closed_and_read)


@pytest.mark.posix(reason="it runs a shell")
@pytest.mark.parametrize(
    ("command", "inputs"),
    [
        ("true", {"ref/virus.1.bt2", "ref/virus.fa"}),
        ("echo > $0.fa.fai", {"ref/virus.1.bt2", "ref/virus.fa"}),
        ("echo > $0.log", set()),
        ("echo > $0", set()),
    ],
)
def test_the_files_behind_a_prefix_are_inputs_unless_the_program_writes_there(
    observer_of: Observe, command: str, inputs: set[str]
) -> None:
    Path("ref").mkdir()
    for name in "virus.1.bt2", "virus.fa", "virus2.fa":
        Path("ref", name).write_text("1")
    start = after_quiet_tasks(observer_of(), lambda: os.system(f"sh -c '{command}' ref/virus"))
    used = report_of(start()).uses
    assert {name for _, name in used if name.startswith(("ref/virus.", "ref/virus2"))} == inputs


def test_tasks_share_the_searches_of_a_table_that_none_fills(
    observer_of: Observe, monkeypatch: pytest.MonkeyPatch
) -> None:
    searched = []

    def marks_of(value: object, seen: set[int]) -> object:
        searched.append(value)
        return entry_marks.marks_of(value, seen)

    monkeypatch.setattr(leftovers, "marks_of", marks_of)
    observer = observer_of(records=[{"k": k, "name": str(k)} for k in range(600)])
    read = after_quiet_tasks(observer, lambda: Path("a.txt").read_text())
    assert len(searched) == 1
    for _ in range(300):
        read()
    assert leftovers.FIRST_SEARCHES_COUNT < len(searched) < 25


def test_marks_keep_nothing_alive(observer_of: Observe) -> None:
    last: dict[str, object] = {"model": None}

    def load() -> None:
        last["model"] = {Path("a.txt").read_text()}

    after_quiet_tasks(observer_of(last=last), load)()
    model = weakref.ref(last.pop("model"))
    assert model() is None


def test_values_without_a_hash_or_attributes_do_not_disturb_a_search() -> None:
    class Proxy(dict[str, int]):
        __dict__ = property(lambda _: 1 / 0)  # type: ignore[assignment]

    numpy = pytest.importorskip("numpy")
    with warnings.catch_warnings(action="ignore"):  # numpy deprecates a span without a unit
        values = [numpy.timedelta64(1), numpy.float32(7), Proxy(a=8)]
    assert {7, 8} <= {*entry_marks.marks_of(values, set()).atoms}


def test_a_search_that_is_put_off_keeps_no_item_and_serves_the_next_map(
    observer_of: Observe,
) -> None:
    Path("b.txt").write_text("2")
    state: dict[object, object] = dict.fromkeys(range(900))

    def task(item: set[int]) -> None:
        state["last"] = Path("b.txt" if item else "a.txt").read_text()

    run = after_quiet_tasks(observer := observer_of(put_off=state), task)
    for _ in range(leftovers.FIRST_SEARCHES_COUNT):
        run(set())
    item = weakref.ref(held := {1})
    run(held)
    del held
    assert item() is None
    observer.leave()
    later = observer_of(put_off=state).wrap(lambda: state["last"], count_stops=lambda: 0)
    assert (CONTENT, "b.txt") in report_of(later()).uses


def test_a_file_still_counts_when_tasks_replace_its_data_with_a_copy(
    observer_of: Observe,
) -> None:
    Path("item.txt").write_text("2")
    copied: dict[str, Any] = {"table": None}
    earlier: list[Any] = []

    def table() -> Any:
        return copied["table"] or bytearray(Path("a.txt").read_bytes())

    def task() -> None:
        earlier.append(table())  # so that no copy has the id of another
        copied["table"] = earlier[-1].copy()
        Path("item.txt").read_text()

    run = after_quiet_tasks(observer_of(copied=copied), task)
    assert all((CONTENT, "a.txt") in report_of(run()).uses for _ in range(5))


@pytest.mark.linux(reason="other systems do not tell how a file is open")
def test_a_lock_file_is_left_to_the_running_task_that_has_opened_it_too(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    ended, running = Files(), Files()
    for each in ended, running:
        each.written["gpu.lock"] = CONTENT
    with Path("gpu.lock").open("w"):
        assert not ended.unfinished_output((), [ended, running])
        assert running.unfinished_output((), [running]) == "gpu.lock"
