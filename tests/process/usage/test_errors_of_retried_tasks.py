"""The first error of a retried task stays in its exception, in `why` and in the history."""

from __future__ import annotations

import time
import traceback

import pytest

from parallelz import TaskTimeout

pytestmark = pytest.mark.process

FIRST = "The first attempt failed with ArithmeticError: diverged"


@pytest.fixture
def solve():
    def solve(folder, then):
        if folder.exists():
            return then()
        folder.mkdir()
        print("residual", 10**9)
        raise ArithmeticError("diverged")

    return solve


def records_of(rc, result):
    return rc.db_query({"msg_id": {"$in": result.msg_ids}}, ["status", "error", "traceback"])


def test_a_different_final_error_shows_the_first(rc, solve, tmp_path):
    view = rc.load_balanced_view().with_flags(retries=2)
    result = view.apply_async(solve, tmp_path / "out", tmp_path.mkdir)
    error = result.exception()
    assert isinstance(error, FileExistsError)
    assert FIRST in error.__notes__
    assert FIRST in rc.why(result)
    (record,) = records_of(rc, result)
    assert record["error"].startswith("FileExistsError")
    for text in (record["traceback"], "".join(traceback.format_exception(error))):
        assert 'raise ArithmeticError("diverged")' in text
        assert "residual 1000000000" in text
    with rc.cluster.connect_client_sync() as other:
        assert FIRST in other.get_result(result.msg_ids[0]).exception().__notes__


def test_the_same_error_is_not_shown_twice(rc):
    error = rc.load_balanced_view().with_flags(retries=1).apply_async(divmod, 1, 0).exception()
    assert "first attempt" not in "".join(traceback.format_exception(error))


@pytest.mark.filterwarnings("ignore:.*set aside")
@pytest.mark.parametrize("size", [1, 100_000])
def test_successful_retries_keep_their_first_errors(rc, solve, tmp_path, size):
    view, folders = rc.load_balanced_view(rc.ids[0]), [tmp_path / str(n) for n in range(20)]
    result = view.with_flags(retries=1).map_async(solve, folders, [lambda: "x" * size] * 20)
    assert result.get() == ["x" * size] * 20
    assert {each.error for each in result.metadata} == {None}
    assert all(FIRST in each for each in rc.why(result))
    found = [(k["status"], k["error"], FIRST in k["traceback"]) for k in records_of(rc, result)]
    assert found == [("ok", None, True)] * 20


def test_a_waiting_retry_names_the_first_error_also_when_it_is_aborted(rc, solve, tmp_path):
    view = rc.load_balanced_view().with_flags(retries=1, retry_delay=600)
    result = view.apply_async(solve, tmp_path / "out", int)
    while "tried again" not in (sentence := rc.why(result)):
        assert not result.wait(0.01)
    assert FIRST in sentence
    result.abort()
    with pytest.raises(Exception, match=FIRST):
        result.get()


def test_a_time_limit_is_named_instead_of_its_interrupt(rc):
    view = rc.load_balanced_view().with_flags(retries=1, max_runtime=0.1)
    result = view.apply_async(time.sleep, 600)
    with pytest.raises(TaskTimeout):
        result.get()
    assert "failed with TaskTimeout: it ran longer than max_runtime" in rc.why(result)


@pytest.mark.slow
@pytest.mark.parametrize("retries", [0, 1])
def test_a_time_limit_shows_where_the_item_hung(rc, retries):
    def search_threshold(name):
        time.sleep(600)

    view = rc.load_balanced_view().with_flags(retries=retries, max_runtime=0.5)
    with pytest.raises(TaskTimeout) as caught:
        view.map_sync(search_threshold, ["blank.tif"])
    text = "\n".join(caught.value.__notes__)
    assert text.count("in search_threshold") == 1
    assert "'blank.tif'" in text
    assert "KeyboardInterrupt" not in text
    assert "on_task_signal" not in text
