"""Questions about the past, to a real recorder."""

from __future__ import annotations

import warnings
from collections.abc import Callable, Iterator
from pathlib import Path
from time import process_time

import numpy as np
import pytest
from helpers_gate import wait_at

from parallelz import AsyncHubResult, Client, Cluster
from parallelz.client.history import plain_query
from parallelz.store.query import QueryError

pytestmark = pytest.mark.process

TIMEOUT_S = 30


@pytest.fixture(scope="module")
def profile_dir(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Path]:
    """Return the profile of a cluster with one engine."""
    directory = tmp_path_factory.mktemp("profile")
    with Cluster(n=1, profile_dir=directory) as client:
        client.hub_history()  # the recorder is there before the first test
        yield directory


@pytest.fixture
def rc(profile_dir: Path) -> Iterator[Client]:
    """Return a new client of that cluster, whose history is empty."""
    with Client(profile_dir=profile_dir) as client:
        client.purge_results("all")
        yield client


def make_divide() -> Callable[[int, int], float]:
    def divide(x: int, y: int) -> float:
        print("dividing")
        return x / y

    return divide  # by value: engines cannot import what is beside the tests


divide = make_divide()


def test_a_query_for_running_tasks_warns_unless_it_includes_pending_ones():
    for query in (
        {"status": "running"},
        {"$or": [{"name": "f"}, {"status": {"$nin": ["queued", "ok"]}}]},
    ):
        with pytest.warns(UserWarning, match="unfinished tasks as 'pending'"):
            assert plain_query(query) == query
    with warnings.catch_warnings(action="error"):
        plain_query({"status": {"$in": ["pending", "running"]}})
        plain_query({"$or": [{"status": "unfinished"}, {"status": "running"}]})
        plain_query({"label": "running", "status": "failed"})


def test_another_client_resubmits_a_task_that_took_a_pending_result(
    rc: Client, profile_dir: Path, tmp_path: Path
) -> None:
    view = rc.load_balanced_view()
    view.apply_sync(abs, 0)  # so that the input is not this client's first task
    step = view.apply_async(repr, view.apply_async(wait_at, tmp_path / "gate"))
    (tmp_path / "gate").touch()
    expected = step.get(TIMEOUT_S)
    with Client(profile_dir=profile_dir) as other:
        assert other.resubmit(step.msg_ids[0]).get(TIMEOUT_S) == expected


def test_another_client_takes_results_up(rc: Client, profile_dir: Path) -> None:
    good = rc.view().apply_async(divide, 1, 2)
    bad = rc.view().apply_async(divide, 1, 0)
    assert rc.wait(timeout=TIMEOUT_S)
    with Client(profile_dir=profile_dir) as other:
        result = other.get_result([*good.msg_ids, *bad.msg_ids])
        assert isinstance(result, AsyncHubResult)
        assert result.wait(TIMEOUT_S)
        assert result[0] == 0.5
        assert result.stdout == ["dividing\n"] * 2
        with pytest.raises(ZeroDivisionError):
            other.get_result(bad.msg_ids[0]).get(TIMEOUT_S)
        with pytest.raises(KeyError, match="No such message: nobody-0"):
            other.get_result("nobody-0")
        unread = other.get_result(good.msg_ids[0])
        # To show it, nobody is asked.
        assert repr(unread) == "<AsyncHubResult(get_result): pending when last checked>"
        assert "pending when last checked" in unread._repr_html_()
    assert repr(unread) == "<AsyncHubResult(get_result): this client was closed>"


def test_the_database_can_be_asked(rc: Client) -> None:
    good = rc.view().apply_async(divide, 1, 2)
    bad = rc.view().apply_async(divide, 1, 0)
    assert rc.wait(timeout=TIMEOUT_S)
    assert rc.hub_history() == rc.history
    [record] = rc.db_query({"status": "error"})
    assert record["msg_id"] == bad.msg_ids[0]
    assert record["ename"] == "ZeroDivisionError"
    later = good.metadata["submitted"]
    assert len(rc.db_query({"submitted": {"$gte": later}}, ["msg_id", "submitted"])) == 2
    assert rc.db_query({}, ["submitted"])[0]["submitted"] == later
    assert rc.result_status(rc.history) == {"pending": [], "completed": rc.history}
    assert rc.result_status(good, status_only=False)[good.msg_ids[0]] == 0.5
    with pytest.raises(KeyError):
        rc.result_status(["nobody-0"])
    with pytest.raises(QueryError, match="nonsense"):
        rc.db_query({"nonsense": 1})


def test_queries_may_have_numbers_arrays_and_texts_of_numpy(rc: Client) -> None:
    result = rc.view().apply_async(divide, 1, 2)
    assert rc.wait(timeout=TIMEOUT_S)
    for query in (
        {"engine_id": np.int64(0)},
        {"engine_id": {"$in": np.arange(3)}},
        {"submitted": {"$gt": np.float32(0), "$lt": np.float64(1e12)}},
        {"msg_id": np.str_(result.msg_ids[0])},
        {"msg_id": {"$in": iter(result.msg_ids)}},
    ):
        assert [record["msg_id"] for record in rc.db_query(query)] == result.msg_ids
    with pytest.raises(QueryError, match="retries"):
        rc.db_query({"retries": object()})


def test_ended_tasks_can_be_forgotten(rc: Client) -> None:
    first = rc.view().apply_async(divide, 1, 2)
    second = rc.view().apply_async(divide, 1, 2)
    assert rc.wait(timeout=TIMEOUT_S)
    rc.purge_results(first)
    assert rc.hub_history() == second.msg_ids
    rc.purge_results(targets=0)
    assert rc.hub_history() == []
    with pytest.raises(ValueError, match="jobs or targets"):
        rc.purge_results()


def test_to_forget_each_result_takes_no_longer_if_there_are_many(rc: Client) -> None:
    """It took time proportional to the number of results."""
    view = rc.view()
    results = [view.apply_async(divide, number, 1) for number in range(2000)]
    assert rc.wait(timeout=TIMEOUT_S)
    began_s = process_time()
    for result in results:
        rc.purge_local_results(result)
    assert process_time() - began_s < 1.0
    assert not rc.results


def test_imports_are_repeated_on_the_engines(
    rc: Client, capsys: pytest.CaptureFixture[str]
) -> None:
    with rc[:].sync_imports():
        import colorsys  # noqa: F401
        from string import ascii_lowercase  # noqa: F401
    assert capsys.readouterr().out.splitlines() == [
        "importing colorsys on engine(s)",
        "importing ascii_lowercase from string on engine(s)",
    ]
    assert rc[:].pull(["colorsys.__name__", "ascii_lowercase[0]"], block=True) == [
        ["colorsys", "a"]
    ]


def test_names_of_engines_by_the_client(rc: Client) -> None:
    rc.block = True
    rc.push({"a": 1, "b": [1, 2]})
    assert rc.pull(("a", "b"), targets=0) == [1, [1, 2]]
    assert rc.pull("a") == [1]
    rc[0]["c"] = 5
    assert rc[0].get("c") == 5
    rc.scatter("d", [7], flatten=True)
    assert rc[0]["d"] == 7
    assert rc.execute("e = a + 1").successful()
    assert rc.gather("b") == [1, 2]
    assert rc.map(abs, [-1, -2]) == [1, 2]
    with pytest.raises(TypeError, match="dict"):
        rc.push([1])  # type: ignore[arg-type]
    with pytest.raises(TypeError, match="name"):
        rc.pull([1])  # type: ignore[list-item]
