"""Large data on hosts in network namespaces: it stays, travels directly, and survives kills."""

from __future__ import annotations

import json
import os
import re
import sys
import time
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path

import pytest
from helpers_hosts import (
    WAIT_S,
    Host,
    Network,
    Script,
    copy_file,
    network_of,
    require_hosts,
    start_engines,
)

from parallelz import settings

pytestmark = [pytest.mark.service, pytest.mark.process, pytest.mark.slow]

MB = 1_000_000
TOOLS = """
import contextlib, os
N = 1_000_000  # numbers in 8 MB
def on(host, **flags):
    view = rc.load_balanced_view()
    view.set_flags(labels=host, **flags)
    return view
def make(seed, log="runs"):
    with open(os.path.join(SHARED, log), "a") as file:
        print(seed, file=file)
    return np.full(N, float(seed))
def total(*arrays):
    return sum(float(array.sum()) for array in arrays) / N
def gated(*arrays):
    open(os.path.join(SHARED, "started"), "w").close()
    while not os.path.exists(os.path.join(SHARED, "gate")):
        time.sleep(0.01)
    return sum(arrays)
@contextlib.contextmanager
def together():  # no task starts before the controller knows those that need its result
    gate = os.path.join(SHARED, f"gate after {len(rc.history)}")
    def wait():
        while not os.path.exists(gate):
            time.sleep(0.01)
    rc[:].apply_async(wait)
    yield
    rc.queue_status()
    open(gate, "w").close()

def failure(result):
    error = result.exception(60)
    return f"{type(error).__name__}: {error}"
"""


class Cluster:
    """A controller and the clients on `head`, and engines on `a`, `b` and `c`."""

    def __init__(self, network: Network, directory: Path) -> None:
        self.network, self.directory = network, directory
        self.head, *self.workers = network.hosts
        self.a, self.b, self.c = self.workers
        self.supervisors = {}

    def start(self, *options: str, n: int = 1, is_watched: bool = False) -> None:
        """Start everything; a watcher comes with an engine on the head."""
        command = ["ipclusterz", "start", "-n", "1"] if is_watched else ["ipcontrollerz"]
        arguments = [*command[1:], "--ip=*", "--Limits.away_grace_s=3"]
        self.head.start_module(f"parallelz.cli.{command[0]}", *arguments)
        until(lambda: "= listens on" in self.log())
        copy_file("client", self.head, self.head)
        for host in self.workers:
            copy_file("engine", self.head, host)
            self.supervisors[host] = start_engines(host, n, f"--labels={host.name}", *options)
        self._engine_count = n * len(self.workers) + is_watched

    def script(self, source: str) -> Script:
        shared = f"SHARED = {str(self.directory)!r}\n"
        return Script(self.head, shared + TOOLS + source, self._engine_count)

    def log(self) -> str:
        """Return the log of the controller."""
        return "".join(path.read_text() for path in self.head.directory.rglob("controller.log"))

    def open_gate(self) -> None:
        (self.directory / "gate").touch()

    def runs(self) -> list[int]:
        return sorted(map(int, (self.directory / "runs").read_text().split()))


@pytest.fixture
def cluster(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Cluster]:
    require_hosts()
    monkeypatch.delenv(settings.SHARED_MEMORY_DIR_VARIABLE, raising=False)
    with network_of(tmp_path, ["head", "a", "b", "c"]) as network:
        yield Cluster(network, tmp_path)


def moved(host: Host) -> int:
    """Return how many bytes have passed the host's link."""
    lines = Path(f"/proc/{host.pid}/net/dev").read_text().splitlines()
    counts = next(line for line in lines if "eth0" in line).split(":")[1].split()
    return int(counts[0]) + int(counts[8])


def files(host: Host, pattern: str = "dev/shm/parallelz_depot*/memory/*") -> list[Path]:
    return list(Path(f"/proc/{host.pid}/root").glob(pattern))


def spilled(host: Host) -> list[Path]:
    return files(host, "mnt/parallelz_depot*/*")


def until(is_so: Callable[[], object]) -> None:
    give_up_s = time.monotonic() + WAIT_S
    while not is_so():
        assert time.monotonic() < give_up_s
        time.sleep(0.02)


def nothing_is_held(hosts: Sequence[Host]) -> None:
    until(lambda: not any(files(host) or spilled(host) for host in hosts))


def kill(cluster: Cluster, kind: str, host: Host, name: str = "KILL") -> None:
    """Send a signal to a process on a host, which the log of the controller names."""
    pattern = rf"= {kind} ?\w* \(pid (\d+) on {host.name}\) has connected"
    found = re.search(
        r"(\d+) I \S+ = listens on" if kind == "controller" else pattern, cluster.log()
    )
    host.run("sh", "-c", f"kill -{name} {found[1]}")


def test_results_stay_and_tasks_go_to_them_or_fetch_them_directly(cluster: Cluster) -> None:
    cluster.start(n=2)
    script = cluster.script("""
def chain(host):
    last = on(host).apply_async(make, 1)
    for _ in range(3):
        last = lv.apply_async(np.add, last, 1)
    return lv.apply_async(lambda array: (where(), total(array)), last)
tell(0); input()
with together():
    last = chain("b")
tell(last.get(60)); input()
made = lambda host, seed: on(host).apply_async(make, seed)
with together():
    last = on("c").apply_async(total, made("a", 2), made("b", 3))
tell(last.get(60)); input()
one = on("a", keep=True).apply_async(make, 4)
many = [on("b").apply_async(total, one) for _ in range(6)]
tell([each.get(60) for each in many]); input()
from parallelz.client.performance.metrics import metrics_text
from parallelz.client.wire.queries import OverviewPoller
tell(metrics_text(OverviewPoller(rc.connection).poll(60), {}).splitlines())
rc.timeline("trace.json")
del one
tell(0); input()
""")
    script.hear()
    head, a, b = (moved(host) for host in (cluster.head, cluster.a, cluster.b))
    script.go_on()
    assert script.hear() == ["b", 4.0]
    assert moved(cluster.b) - b < MB
    script.go_on()
    assert script.hear() == 5.0
    assert 8 * MB < moved(cluster.a) - a < 10 * MB
    b = moved(cluster.b)
    script.go_on()
    assert script.hear() == [4.0] * 6
    assert 8 * MB < moved(cluster.b) - b < 10 * MB  # once for both engines
    assert moved(cluster.head) - head < MB
    script.go_on()
    assert (
        'parallelz_transferred_bytes_total{host="c",direction="received"} 16000000'
        in script.hear()
    )
    script.hear()
    events = json.loads((cluster.head.directory / "trace.json").read_text())["traceEvents"]
    assert sorted(each["args"]["from"] for each in events if each["ph"] == "b") == [*"aab"]
    assert any(each["name"] == "held" and each["args"]["bytes"] >= 8 * MB for each in events)
    nothing_is_held(cluster.workers)


def test_held_result_is_copied_unless_it_is_kept(cluster: Cluster) -> None:
    cluster.start()
    script = cluster.script("""
kept = on("a").map_async(make, [1, 2], keep=True)
kept.wait(60)
tell([repr(kept), lv.map_sync(total, kept), total(lv.reduce(np.add, kept.split() * 2))])
input()
tell([total(array) for array in kept.get(60)])
other = parallelz.Client("client.json")
assert total(other.get_result(kept.msg_ids[1]).get(60)) == 2
assert total(on("c", keep=True).executor.submit(make, 3).result(60)) == 3
assert [total(each) for each in on("c", keep=True).imap(make, [4, 5])] == [4, 5]
assert rc[:].with_flags(keep=True).apply_sync(make, 6)[2][0] == 6
held = on("b").apply_async(make, 5)
on("b").apply_async(total, held).get(60)
while " on b" in repr(held):
    time.sleep(0.02)
late = on("b").apply_async(make, 6)
on("b").apply_async(total, late).get(60)
rc.close()
tell([total(held.get(0)), total(late.get(0))])
""")
    text, *totals = script.hear()
    assert (text.split(", ")[-1], totals) == ("16 MB on a>", [[1.0, 2.0], 6.0])
    assert moved(cluster.head) < 12 * MB  # only the sum
    script.go_on()
    assert script.hear() == [1.0, 2.0]
    assert script.hear() == [5.0, 6.0]
    nothing_is_held(cluster.workers)


def test_results_as_arguments_have_the_same_values_as_on_one_host(cluster: Cluster) -> None:
    cluster.start()
    script = cluster.script("""
many = on("a", keep=True).apply_async(lambda: [np.ones(2100) for _ in range(12_000)])
tell(on("a").apply_async(len, many).get(60))
for size in (1, N):
    parts = on("a", keep=True).map_async(lambda n: [np.ones(n)], [size] * 3)
    for part in parts:
        part.append("changed")
    tell(lv.map_sync(len, parts))
small = lv.map_async(abs, range(1000))
tell([small.is_worth_splitting(), sum(lv.map_sync(abs, small))])
import warnings
with warnings.catch_warnings(record=True) as warned:
    chunks = on("a").map_async(np.ones, [1000] * 9 + [3000], chunksize=10, keep=True)
    lv.map_sync(len, chunks)
    lv.map_sync(len, on("a").map_async(np.ones, [N], keep=True), save_as="lengths")
tell([str(each.message) for each in warned])
""")
    assert script.hear() == 12_000
    assert script.hear() == script.hear() == [2, 2, 2]
    assert script.hear() == [False, sum(range(1000))]
    of_chunks, of_saving = script.hear()
    assert "copied to this process and back, because this process must take" in of_chunks
    assert "without a cache or save_as" in of_saving


def test_direct_views_and_chunks_take_parts_from_their_hosts(cluster: Cluster) -> None:
    cluster.start()
    script = cluster.script("""
import warnings
warnings.simplefilter("error")
dv, kept = rc[:], rc.load_balanced_view(keep=True)
tell(0); input()
parts = kept.map_async(make, range(4))
one = parts.split()[3]
parts.wait(60), rc.purge_local_results("all")  # which must not affect these
dv.push({"x": one}, block=False), dv.scatter("mine", parts, block=False)
tell(dv.apply_sync_bound(lambda ns: [total(ns["x"]), total(*ns["mine"])]))
tell(dv.map_sync(total, dv.map_async(np.negative, parts, keep=True)))
tell(lv.map_sync(total, kept.map_async(make, range(5), chunksize=2)))
some = kept.map_async(lambda n: np.full(N, 1 / n), [1, 0, 2])
tell([repr(each) for each in lv.map_sync(total, some, chunksize=3, return_exceptions=True)])
try:
    dv.apply_async(len, some.split()[1])
except ZeroDivisionError:
    del parts, one, some
tell(0); input()
""")
    script.hear()
    head = moved(cluster.head)
    script.go_on()
    assert script.hear() == [[3.0, 1.0], [3.0, 2.0], [3.0, 3.0]]
    assert script.hear() == [0.0, -1.0, -2.0, -3.0]
    assert script.hear() == [0.0, 1.0, 2.0, 3.0, 4.0]
    first, failed, last = script.hear()
    assert (first, "ZeroDivisionError" in failed, last) == ("1.0", True, "0.5")
    script.hear()
    assert moved(cluster.head) - head < MB
    nothing_is_held(cluster.workers)


def test_lazy_maps_pass_parts_on_and_free_them_as_they_come(cluster: Cluster) -> None:
    cluster.start()
    script = cluster.script("""
import warnings
warnings.simplefilter("error")
kept = rc.load_balanced_view(keep=True)
def after_its_predecessor(n):  # has been consumed
    while n and not os.path.exists(os.path.join(SHARED, f"seen{n - 1}")):
        time.sleep(0.01)
    time.sleep(0.05)
    return np.full(N, 1 / (n - 1))
def consume(part, n):
    open(os.path.join(SHARED, f"seen{n}"), "w").close()
    return "failed" if isinstance(part, ZeroDivisionError) else total(part)
tell(0); input()
tell(list(lv.imap(total, kept.imap(np.negative, kept.imap(make, range(5))))))
tell(lv.map_sync(total, kept.imap(make, range(3))))
tell(lv.apply_sync(total, kept.reduce(np.add, kept.imap(make, range(14)), block=False)))
parts = lambda: kept.map_async(after_its_predecessor, range(3), return_exceptions=True)
tell(lv.map_sync(consume, parts(), range(3)))
one_fails = kept.imap(lambda n: np.full(N, 1 / n), [1, 0, 2])
outcomes = lv.imap(total, one_fails, return_exceptions=True)
tell(["failed" if isinstance(each, ZeroDivisionError) else each for each in outcomes])
begun = kept.imap(lambda n: np.full(N * n, 1.0), range(3), max_outstanding=1)
tell([len(next(begun)), *lv.map_sync(total, begun)])
tell(0); input()
with warnings.catch_warnings(record=True) as warned:
    warnings.simplefilter("always")
    tell(list(lv.imap(total, kept.imap(make, range(2), chunksize=2))))
    tell(list(lv.imap(total, lv.imap(make, iter([3])))))
    begun = iter(kept.map_async(make, [4, 5]))
    tell([total(next(begun)), *lv.map_sync(total, begun)])
tell([str(each.message) for each in warned])
""")
    script.hear()
    head = moved(cluster.head)
    script.go_on()
    assert script.hear() == [0.0, -1.0, -2.0, -3.0, -4.0]
    assert (script.hear(), script.hear()) == ([0.0, 1.0, 2.0], 91.0)
    assert script.hear() == [-1.0, "failed", 1.0]
    assert (script.hear(), script.hear()) == ([1.0, "failed", 0.5], [0, 1.0, 2.0])
    script.hear()
    assert moved(cluster.head) - head < MB
    nothing_is_held(cluster.workers)
    script.go_on()
    assert (script.hear(), script.hear()) == ([0.0, 1.0], [3.0])
    assert script.hear() == [4.0, 5.0]
    of_chunks, of_imap, of_iterator = script.hear()
    assert "use one task per item" in of_chunks
    assert "give its view keep=True" in of_imap
    assert "you have begun to iterate" in of_iterator


def test_iterators_and_running_maps_pass_parts_on_one_by_one(cluster: Cluster) -> None:
    cluster.start()
    script = cluster.script("""
import warnings
warnings.simplefilter("error")
kept = rc.load_balanced_view(keep=True)
def make_later(n):  # than the task that needs it is submitted
    gated()
    return np.full(N, 1 / n)
tell(0); input()
items = iter(kept.map_async(make, range(4)))
tell(lv.map_sync(lambda a, b: [total(a), total(b)], items, items))
sums = lv.map_async(total, lv.imap(make_later, [1, 0, 2]), return_exceptions=True)
sums.wait_for_send(60)
rc.stacks()  # the engines answer after they were told to keep the results
open(os.path.join(SHARED, "gate"), "w").close()
tell(["failed" if isinstance(each, ZeroDivisionError) else each for each in sums])
tell(0); input()
tell(lv.map_sync(abs, lv.imap(abs, range(-9, 0), max_outstanding=2)))
os.remove(os.path.join(SHARED, "gate"))
parts = kept.map_async(lambda n: gated() if n else make(7), range(2))
parts.split()[0].wait(60)
try:
    parts[:]
except TimeoutError:
    tell(total(parts[0]))
""")
    script.hear()
    head = moved(cluster.head)
    script.go_on()
    assert (script.hear(), script.hear()) == ([[0.0, 1.0], [2.0, 3.0]], [1.0, "failed", 0.5])
    script.hear()
    assert moved(cluster.head) - head < MB
    script.go_on()
    assert (script.hear(), script.hear()) == (list(range(9, 0, -1)), 7.0)


def test_a_shuffle_whose_tasks_change_their_input_has_the_right_pieces(
    cluster: Cluster,
) -> None:
    cluster.start()
    script = cluster.script("""
import types
call = rc.load_balanced_view(keep=True).apply_async
def piece(table, key):
    found = table.numbers[key::6].copy()
    if key % 3 == 2:
        table.numbers[:] = -1
    return found
table = lambda first: types.SimpleNamespace(numbers=np.arange(first, first + 600_000))
rows = [[call(piece, t, key) for key in range(6)] for t in (call(table, n) for n in range(9))]
sums = [call(lambda pieces: int(np.sum(pieces)), list(each)) for each in zip(*rows)]
del rows
tell([each.get(60) for each in sums]); input()
""")
    expected = [sum(sum(range(n + k, n + 600_000, 6)) for n in range(9)) for k in range(6)]
    assert script.hear() == expected
    assert moved(cluster.head) < MB
    nothing_is_held(cluster.workers)


def test_stopping_the_cluster_first_copies_the_results_that_are_held(cluster: Cluster) -> None:
    cluster.start(is_watched=True)
    script = cluster.script("""
own = parallelz.Cluster.from_file()
view = own.connect_client_sync().load_balanced_view()
view.set_flags(labels="a")
held = view.apply_async(lambda: time.sleep(0.1) or make(5))
view.apply_async(total, held).get(60)
own.stop_cluster_sync()
tell(total(held.get(0)))
""")
    assert script.hear() == 5.0


def test_what_many_hosts_need_leaves_the_head_once(cluster: Cluster) -> None:
    cluster.start(n=2)
    script = cluster.script("""
rc[:].push({"array": np.full(N, 2.0)}, block=True)
tell(rc[:].apply_sync(total, parallelz.Reference("array"))); input()
table = np.full(N, 3.0)
tell(lv.map_sync(lambda _: time.sleep(0.05) or total(table), range(12))); input()
tell(lv.map_sync(lambda array: time.sleep(0.05) or total(array), [np.full(N, 4.0)] * 12));
input()
slow = lambda array: time.sleep(0.05) or total(array)
for _ in range(2):  # the second time, the same array has changed
    table += 2
    tell([each.get(60) for each in [lv.apply_async(slow, table) for _ in range(12)]]); input()
import joblib
table = np.full(N, 8.0)
with joblib.parallel_config(backend="parallelz"):
    tell(joblib.Parallel()(joblib.delayed(slow)(table) for _ in range(12))); input()
blob = bytes([9]) * 8 * N
tell([lv.apply_sync(lambda data: time.sleep(0.05) or data[-1], blob) for _ in range(12)])
input()
""")
    for step, expected in enumerate([[2.0] * 6, *([n] * 12 for n in (3, 4, 5, 7, 8, 9))], 1):
        assert script.hear() == expected
        assert moved(cluster.head) < step * 10 * MB
        script.go_on()
    nothing_is_held(cluster.workers)


PIPELINE = """
first = [on(host).apply_async(make, seed) for seed, host in enumerate("aab", 1)]
middle = on("c").apply_async(gated, first[2])
last = on("b").apply_async(total, first[0], first[1], middle)
kept = on("a", keep=True).apply_async(make, 4)
del first, middle
kept.wait(60)
tell(0)
tell([last.get(60), total(kept.get(60))])
del kept
tell(0); input()
"""


@pytest.mark.parametrize("kind", ["engine", "depot", "supervisor", "controller"])
def test_kill_in_the_middle_loses_nothing_and_repeats_nothing(
    cluster: Cluster, kind: str
) -> None:
    cluster.start(is_watched=kind == "controller")
    script = cluster.script(PIPELINE)
    script.hear()
    until((cluster.directory / "started").exists)
    kill(cluster, kind, cluster.head if kind == "controller" else cluster.a)
    cluster.open_gate()
    assert script.hear() == [6.0, 4.0]
    assert cluster.runs() == [1, 2, 3, 4]
    script.hear()
    nothing_is_held(cluster.workers)


@pytest.mark.parametrize("victim", ["source", "reader", "host"])
def test_transfer_that_breaks_in_the_middle_is_completed(cluster: Cluster, victim: str) -> None:
    cluster.network.slow_down(
        cluster.b, "tbf", "rate", "40mbit", "burst", "64kb", "latency", "50ms"
    )
    cluster.start()
    script = cluster.script("""
value = on("a", keep=True).apply_async(lambda: np.arange(N))
value.wait(60)
waiting = on("b").apply_async(lambda array: bool((array == np.arange(N)).all()), value)
on("c").apply_async(len, value).get(60)
tell(0)
tell(waiting.get(60))
""")
    script.hear()
    until(lambda: moved(cluster.b) > MB)
    if victim == "host":
        cluster.a.close()
    else:
        kill(cluster, "depot", cluster.a if victim == "source" else cluster.b)
    assert script.hear() is True


def test_brief_tasks_pass_one_that_waits_for_data(cluster: Cluster) -> None:
    cluster.network.slow_down(
        cluster.b, "tbf", "rate", "1mbit", "burst", "64kb", "latency", "50ms"
    )
    cluster.start()
    script = cluster.script("""
waiting = on("b").apply_async(total, on("a", keep=True).apply_async(make, 1))
while "of data from a" not in rc.why(waiting):
    time.sleep(0.05)
tell([on("b").apply_sync(abs, -1), rc[:].apply_sync(abs, -2), waiting.done()])
""")
    assert script.hear() == [1, [2, 2, 2], False]


def test_damaged_files_count_as_lost(cluster: Cluster) -> None:
    cluster.start("--data-memory=0", "--spill-dir=/mnt/new/spill")
    script = cluster.script("""
kept = [on("a", keep=True, retries=n).apply_async(make, 1) for n in (1, 1, 1, 0)]
tell(rc.wait(kept, 60)); input()
sums = [on(host).apply_async(total, part).get(60) for host, part in zip("ab", kept)]
tell([*sums, total(kept[2].get(60)), failure(on("a").apply_async(total, kept[3]))])
""")
    assert script.hear()
    for path in files(cluster.a, "mnt/new/spill/*/*"):
        os.truncate(path, path.stat().st_size - 8)
    script.go_on()
    *sums, error = script.hear()
    assert sums == [1.0] * 3
    assert "was lost on the host a" in error


def test_values_of_a_killed_client_are_freed(cluster: Cluster) -> None:
    cluster.start()
    cluster.script(PIPELINE).hear()
    assert files(cluster.a)
    kill(cluster, "client", cluster.head)
    cluster.open_gate()
    nothing_is_held(cluster.workers)


def test_lost_host_means_rerun_with_retries_and_otherwise_a_named_cause(
    cluster: Cluster,
) -> None:
    cluster.start()
    script = cluster.script("""
busy = [on(host).apply_async(gated) for host in "bc"]
again = rc.load_balanced_view()
again.set_flags(retries=1, keep=True)
second = again.apply_async(np.add, again.apply_async(make, 1), 1)
direct = again.apply_async(np.ones, N)
once = on("a", keep=True).apply_async(make, 7)
copied = on("a", keep=True).apply_async(make, 9)
stuck = on("a", keep=True, retries=1).apply_async(np.ones, N)
rc.wait([second, direct, once, stuck], 60), copied.get(60)
tell(once.msg_ids[0]); input()
import warnings
with warnings.catch_warnings(record=True) as warned:
    warnings.simplefilter("always")
    tell([on("b").apply_async(total, each).get(60) for each in (second, copied)])
tell([rc[rc.ids[0]].apply_sync(total, direct), failure(rc[rc.ids[0]].apply_async(len, once))])
tell([total(second.get(60)), failure(lv.apply_async(total, once)), failure(once)])
lv.apply_async(total, stuck)
while "no engine" not in (why := rc.why(stuck)):
    time.sleep(0.02)
tell([why, [str(each.message) for each in warned]])
""")
    task_id = script.hear()
    cluster.a.close()
    cluster.open_gate()
    script.go_on()
    assert script.hear() == [2.0, 9.0]
    again, of_direct = script.hear()
    assert (again, "was lost with the host a" in of_direct) == (1.0, True)
    again, of_dependent, of_get = script.hear()
    assert (again, cluster.runs()) == (2.0, [1, 1, 7, 9])
    assert f"depends on {task_id}, which was lost with the host a" in of_dependent
    assert f"TaskLost: the result of task {task_id} was lost with the host a" in of_get
    why, warned = script.hear()
    assert "Its result was lost, so it runs again" in why
    assert sum("so the task runs again" in text for text in warned) == 1


@pytest.mark.parametrize(
    "how",
    ["drain", pytest.param("SIGTERM", marks=pytest.mark.alone(reason="ipenginez allows 2 s"))],
)
def test_host_that_leaves_hands_its_values_over(cluster: Cluster, how: str) -> None:
    cluster.start()
    script = cluster.script(f"""
kept = on("a", keep=True).map_async(make, [1, 2, 3])
kept.wait(60)
if {how == "drain"}:
    rc.drain(engines_of("a"))
tell(0); input()
tell([total(array) for array in kept.get(60)])
""")
    script.hear()
    if how == "SIGTERM":
        kill(cluster, "engine", cluster.a, "STOP")  # the hand-over must not wait for it
        kill(cluster, "supervisor", cluster.a, "TERM")
        until(lambda: files(cluster.b) or files(cluster.c))
        kill(cluster, "engine", cluster.a, "CONT")
    cluster.supervisors[cluster.a].wait(WAIT_S)
    assert not files(cluster.a, "dev/shm/parallelz_depot*")
    assert moved(cluster.head) < 2 * MB
    script.go_on()
    assert (script.hear(), cluster.runs()) == ([1.0, 2.0, 3.0], [1, 2, 3])


def test_host_that_is_stopped_too_soon_says_what_is_lost(cluster: Cluster) -> None:
    shape = "tbf", "rate", "2mbit", "burst", "64kb", "latency", "50ms"
    cluster.network.slow_down(cluster.a, *shape)
    cluster.start()
    script = cluster.script("""
import warnings
from parallelz.client.wire import pump
pump.NOTICE_DELAY_S = 60  # or a notice that arrives during input() is logged
kept = on("a", keep=True).apply_async(make, 1)
kept.wait(60)
with warnings.catch_warnings(record=True) as warned:
    warnings.simplefilter("always")
    tell(0); input()
    tell(failure(kept))
    rc.queue_status()
tell([str(each.message) for each in warned])
""")
    script.hear()
    until(lambda: len(re.findall(r"= (depot|supervisor).* on a\) has", cluster.log())) >= 2)
    kill(cluster, "supervisor", cluster.a, "TERM")
    cluster.supervisors[cluster.a].wait(WAIT_S)
    assert "did not finish handing over its 8" in cluster.a.log
    script.go_on()
    assert script.hear().startswith("TaskLost")
    assert "the host a was stopped before it had handed over 8" in str(script.hear())


@pytest.mark.parametrize("obstacle", ["firewall", "option"])
def test_hosts_that_cannot_reach_each_other_use_the_controller(
    cluster: Cluster, obstacle: str
) -> None:
    if obstacle == "firewall":
        cluster.a.run("ip", "route", "add", "blackhole", cluster.network.address_of(cluster.b))
    cluster.start(*(["--no-listen"] if obstacle == "option" else []))
    script = cluster.script("""
for seed in (1, 2):
    with together():
        result = on("b").apply_async(total, on("a").apply_async(make, seed))
    tell([result.get(60), rc.why(result)])
""")
    cause = "b cannot reach a at tcp://" if obstacle == "firewall" else "a does not listen"
    for seed in (1, 2):
        value, why = script.hear()
        assert value == seed
        assert f"through the controller, because {cause}" in why
    listening = cluster.a.run("ss", "-Hltn")
    assert bool(listening.strip()) == (obstacle == "firewall")


READER = """
import json, sys, zmq
from parallelz.protocol.envelope import encode
from parallelz.protocol.transfers import ReadPiece
url, key = sys.argv[1:]
engine = json.load(open("engine.json"))
def read(public, secret, key, wait_ms):
    with zmq.Context() as context, context.socket(zmq.DEALER) as socket:
        socket.linger = 0
        if public:
            socket.curve_serverkey = engine["public_key"].encode()
            socket.curve_publickey, socket.curve_secretkey = public, secret
        socket.connect(url)
        socket.send(encode(ReadPiece(key, 0, 1)))
        return len(socket.recv()) if socket.poll(wait_ms) else 0
own = engine["public_key"].encode(), engine["secret_key"].encode()
strangers = [read(*keys, key, 500) for keys in (zmq.curve_keypair(), (b"", b""))]
print([read(*own, key, 60_000), read(*own, "../id", 60_000), *strangers])
"""


def test_depot_serves_only_values_and_only_to_peers_with_the_key(cluster: Cluster) -> None:
    cluster.start()
    cluster.script(
        'kept = on("a", keep=True).apply_async(make, 1); tell(kept.wait(60)); input()'
    ).hear()
    (value,) = files(cluster.a)
    address = cluster.a.run("ss", "-Hltn").split()[3]
    printed = cluster.b.run(sys.executable, "-c", READER, f"tcp://{address}", value.name)
    with_key, of_other_file, with_other_key, without_key = json.loads(printed)
    assert with_key > 100_000
    assert of_other_file < 100
    assert with_other_key == without_key == 0


def test_data_beyond_the_limit_is_spilled_and_a_full_disk_loses_nothing(
    cluster: Cluster,
) -> None:
    cluster.c.run("mount", "-o", "remount,size=4M", "/mnt")
    cluster.start("--data-memory=10MB")
    script = cluster.script("""
kept = on("a", keep=True).map_async(make, [1, 2, 3])
tell(kept.wait(60)); input()
assert on("b").apply_async(total, *kept.split()).get(60) == 6
wide = on("c").apply_async(total, *kept.split())
tell([wide.get(60), rc.why(wide), failure(on("c", keep=True).apply_async(np.ones, 2 * N))])
more = on("c", keep=True).map_async(make, [1, 2, 3])  # it has room for one
assert on("a").apply_async(total, *more.split()).get(60) == 6
del more
tell(on("b").apply_async(total, on("c").apply_async(make, 5)).get(60))
""")
    assert script.hear()
    assert (len(files(cluster.a)), len(spilled(cluster.a))) == (1, 2)
    script.go_on()
    value, why, error = script.hear()
    assert value == 6.0
    assert "c has no room for it" in why
    assert "the host c cannot keep the result" in error
    assert "--spill-dir" in error
    assert script.hear() == 5.0
    nothing_is_held(cluster.workers)


def test_the_cache_stores_large_results_of_other_hosts(cluster: Cluster) -> None:
    cluster.start()
    script = cluster.script("""
for _ in range(2):
    arrays = on("a").map_sync(make, [1, 2], cache=os.path.join(SHARED, "cache"))
tell([total(each) for each in arrays])
""")
    assert script.hear() == [1, 2]
    assert cluster.runs() == [1, 2]


def test_a_saved_result_leaves_its_host_although_a_task_needs_it(cluster: Cluster) -> None:
    cluster.start()
    script = cluster.script("""
import parallelz
ar = on("a").map_async(gated, [np.ones(N)], save_as="x")
needing = on("b").apply_async(total, ar.split()[0])
open(os.path.join(SHARED, "gate"), "w").close()
tell([needing.get(60), total(*parallelz.load("x"))])
""")
    assert script.hear() == [1.0, 1.0]
