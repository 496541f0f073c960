"""When the buffers of a call may be changed again."""

from __future__ import annotations

import contextlib
import threading
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from parallelz import (
    Client,
    Cluster,
    DirectView,
    LoadBalancedView,
    Reference,
    SerializationError,
    settings,
)

np = pytest.importorskip("numpy")

pytestmark = pytest.mark.process

TIMEOUT_S = 30
LENGTH = 2**18  # 2 MiB


@pytest.fixture(scope="module", params=["sqlite", "none"])
def by_sockets(
    request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[Client]:
    """Return a client of a cluster without shared memory."""
    cluster = Cluster(n=2, profile_dir=tmp_path_factory.mktemp("profile"), store=request.param)
    with contextlib.ExitStack() as stack:
        with pytest.MonkeyPatch.context() as patch:
            patch.setenv(settings.SHARED_MEMORY_VARIABLE, "0")
            rc = stack.enter_context(cluster)
        if request.param == "sqlite":
            rc.hub_history()  # the recorder is there before the first test
        yield rc
        rc.cancel()  # the cluster would wait for tasks that a failed test has left


def make_wait_and_sum() -> Callable[[str, Any], float]:
    def wait_and_sum(path: str, array: Any) -> float:
        while not Path(path).exists():
            time.sleep(0.005)
        return float(array.sum())

    return wait_and_sum


wait_and_sum = make_wait_and_sum()


@pytest.mark.posix(reason="it needs shared memory")
def test_what_is_shared_or_small_may_be_changed_before_it_has_run(
    rc: Client, tmp_path: Path
) -> None:
    large, small = np.ones(LENGTH), np.ones(3)
    results = [rc[:].apply_async(wait_and_sum, str(tmp_path / "go"), a) for a in (large, small)]
    assert all(ar.wait_for_send(TIMEOUT_S) for ar in results)  # while they still run
    large[:] = small[:] = 0
    (tmp_path / "go").touch()
    assert [ar.get(TIMEOUT_S) for ar in results] == [[LENGTH] * 2, [3] * 2]


def images(count: int, length: int) -> Iterator[Any]:
    """Read one image after another into the same array, as cameras do."""
    image = np.empty(length)
    for number in range(count):
        image[:] = number
        yield image


@pytest.mark.parametrize("kib", [8, 300, 1000, 2000])
def test_an_array_may_be_changed_right_after_the_call(rc: Client, kib: int) -> None:
    dv, lv, length = rc[:], rc.load_balanced_view(), kib * 128
    assert [ar.get() for ar in [lv.apply_async(np.max, i) for i in images(9, length)]] == [
        *range(9)
    ]
    assert list(lv.imap(np.max, images(9, length))) == [*range(9)]
    pulled = []
    for image in images(9, length):
        dv.push({"image": image})
        pulled.append(dv.apply_async(np.max, Reference("image")))
    assert [ar.get() for ar in pulled] == [[number] * len(rc) for number in range(9)]


def test_the_same_is_so_without_shared_memory(by_sockets: Client) -> None:
    lv = by_sockets.load_balanced_view()
    maxima = [lv.apply_async(np.max, image) for image in images(9, LENGTH)]
    assert [ar.get(TIMEOUT_S) for ar in maxima] == [*range(9)]


def test_what_goes_by_sockets_is_needed_until_nobody_may_ask_for_it_again(
    by_sockets: Client, tmp_path: Path
) -> None:
    array = np.ones(LENGTH)
    ar = by_sockets[:].apply_async(wait_and_sum, str(tmp_path / "go"), array)
    assert not ar.sent
    (tmp_path / "go").touch()
    assert ar.wait_for_send(TIMEOUT_S)
    array[:] = 0  # whatever is read now, nobody sees it
    assert ar.get(TIMEOUT_S) == [LENGTH] * 2
    assert ar.sent


def test_the_parts_of_a_map_and_of_a_scatter_are_watched(
    by_sockets: Client, tmp_path: Path
) -> None:
    go = str(tmp_path / "go")
    by_sockets[:].apply_async(wait_and_sum, go, np.ones(1))  # keeps the engines busy
    scattered = by_sockets[:].scatter("a", np.ones(2 * LENGTH), block=False)
    lv = by_sockets.load_balanced_view()
    mapped = lv.map_async(np.sum, [np.ones(LENGTH)] * 3)
    Path(go).touch()
    assert scattered.wait_for_send(TIMEOUT_S)
    assert mapped.wait_for_send(TIMEOUT_S)
    assert list(mapped) == [LENGTH] * 3


def test_a_wait_for_the_sending_ends_in_time(by_sockets: Client, tmp_path: Path) -> None:
    ar = by_sockets[:].apply_async(wait_and_sum, str(tmp_path / "go"), np.ones(LENGTH))
    ar.wait_for_send(0.01)
    (tmp_path / "go").touch()
    assert ar.wait_for_send(TIMEOUT_S)


def test_an_item_that_cannot_be_sent_is_named_by_its_number(
    lv: LoadBalancedView, dv: DirectView
) -> None:
    items: list[object] = [0] * 100
    items[70] = {"a": threading.Lock()}
    for call in (
        lambda: lv.map_async(type, items),
        lambda: lv.map_async(type, items, chunksize=7),
        lambda: lv.map_async(max, range(100), items),
        lambda: list(lv.imap(type, items, chunksize=9)),
        lambda: dv.map_async(type, items),
        lambda: dv.scatter("a", items),
        lambda: dv.scatter("a", items, dist="r"),
    ):
        with pytest.raises(SerializationError, match=r"^item 70, \['a'\]: cannot pickle"):
            call()


def test_a_result_is_what_it_was_when_its_task_ended(by_sockets: Client) -> None:
    engine = by_sockets[0]
    engine["a"] = np.zeros(100_000)
    engine.execute("a = a.copy()", block=True)
    pulled = []
    for _ in range(10):
        pulled.append(engine.pull("a", block=False))
        engine.execute("a += 1", block=False)
    assert [set(each.get(TIMEOUT_S)) for each in pulled] == [{n} for n in range(10)]
