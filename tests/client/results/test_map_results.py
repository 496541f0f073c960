"""What is told of items that fail."""

from __future__ import annotations

import re
import threading
from functools import partial

import pytest
from helpers_client import TIMEOUT_S, ThreadCluster

from parallelz import Client, CompositeError, DirectView, LoadBalancedView
from parallelz.display.item_notes import numbers_text


def whole(text: str) -> int:
    return int(text)


def item_of(error: BaseException) -> str:
    """Return what the notes say of the item."""
    found = re.search(r"It was (items? .*) of the map", "\n".join(error.__notes__))
    assert found is not None
    return found[1]


def test_one_item_that_fails_is_raised_as_itself_with_its_number(
    lv: LoadBalancedView, dv: DirectView
) -> None:
    items = ["0", "1", "2", "x", "4"]
    for call in (
        lv.map_sync,
        dv.map_sync,
        partial(lv.map_sync, chunksize=3),
        partial(lv.map_sync, max_outstanding=2),
        partial(lv.map_sync, max_outstanding=2, chunksize=3),
    ):
        with pytest.raises(ValueError, match="'x'") as info:
            call(whole, items)
        assert not isinstance(info.value, CompositeError)
        # The engines of these tests do not say which item of a chunk it was.
        assert item_of(info.value) in ("item 3", "items 3 to 4")
    with pytest.raises(ValueError, match="'x'") as info:
        list(lv.map_async(whole, items))
    assert item_of(info.value) == "item 3"


def test_of_several_that_fail_one_sees_how_many_of_how_many(lv: LoadBalancedView) -> None:
    with pytest.raises(ValueError, match="2 of 5 calls of whole failed: items 1, 3") as info:
        lv.map_sync(whole, ["0", "x", "2", "y", "4"])
    assert isinstance(info.value, CompositeError)
    assert [item_of(error) for error in info.value.failures] == ["item 1", "item 3"]


def test_of_many_that_fail_only_the_first_numbers_are_shown() -> None:
    assert numbers_text([range(1, 2), range(3, 5), range(5, 6)]) == "1, 3 to 5"
    even = [range(n, n + 1) for n in range(0, 1000, 2)]
    assert numbers_text(even) == "0, 2, 4, 6, 8, 10, 12, 14, 16, 18, ..."


def test_a_result_says_which_of_its_chunks_failed(lv: LoadBalancedView) -> None:
    result = lv.map_async(whole, ["x"] * 4 + ["4", "5"], chunksize=2)
    # The engines of these tests do not say which item of a chunk it was.
    with pytest.raises(CompositeError, match="4 of 6 calls of whole failed: items 0 to 3"):
        result.get(TIMEOUT_S)
    with pytest.raises(CompositeError, match="3 of 3 calls of whole failed: items 0 to 3"):
        _ = result[1:4]


def test_failures_are_counted_while_others_run(
    cluster: ThreadCluster, rc: Client, capsys: pytest.CaptureFixture[str]
) -> None:
    cluster.engines[1].hold()
    result = rc[:].apply_async(whole, "x")
    rc.connection.wait(lambda: result.progress == 1, TIMEOUT_S)
    assert repr(result) == "<AsyncResult(whole): pending, 1 of 2 done, 1 failure>"
    result.wait_interactive(0.01, timeout=0.05)
    assert not result.ready()
    assert "1 failure" in capsys.readouterr().err
    cluster.engines[1].go_on()
    result.wait(TIMEOUT_S)
    assert repr(result) == "<AsyncResult(whole): failed, 2 failures>"


def test_a_map_can_end_at_its_first_failure(cluster: ThreadCluster, rc: Client) -> None:
    cluster.engines[1].hold()  # it can only give back what is there
    result = rc[:].map_async(whole, ["x", "0", "1", "2"], fail_fast=True)
    with pytest.raises(ValueError, match="'x'"):
        result.get(TIMEOUT_S)
    assert result.wait(TIMEOUT_S)
    assert result["status"] == ["error", "aborted"]
    for get in (result.get, partial(next, iter(result)), lambda: list(result)):
        with pytest.raises(ValueError, match="'x'"):
            get()
    before = rc.history
    with pytest.raises(ValueError, match="choose one"):
        rc[:].map_async(whole, ["x"], fail_fast=True, return_exceptions=True)
    assert rc.history == before  # a map that is refused does not run


def test_a_blocking_map_that_ends_at_its_first_failure_says_where_that_was(
    cluster: ThreadCluster, rc: Client
) -> None:
    cluster.engines[1].hold()
    is_raised = threading.Event()
    rc.connection.callbacks.call(is_raised.wait)  # so the other task is not cancelled before
    try:
        with pytest.raises(ValueError, match="'x'") as caught:
            rc[:].map(whole, ["x", "0"], block=True, fail_fast=True)
    finally:
        is_raised.set()
    traceback, item, cancelled = caught.value.__notes__
    assert traceback.startswith("Traceback on the engine")
    assert "item 0 of the map" in item
    assert cancelled == "The tasks of this call were cancelled."


def test_errors_of_several_results_name_the_function_of_each(
    rc: Client, lv: LoadBalancedView
) -> None:
    both = [lv.apply_async(whole, "x"), lv.apply_async(partial(divmod, 1), 0)]
    with pytest.raises(CompositeError, match="2 of 2 calls of whole, divmod failed") as info:
        rc.get_result(both).get(TIMEOUT_S)
    assert re.findall(r":(\w+)\]", str(info.value)) == ["whole", "divmod"]
