"""Programs that were written for other pools, or for ipyparallel, work as they are."""

from __future__ import annotations

import multiprocessing
import os
import signal
import time
from concurrent.futures import FIRST_COMPLETED, FIRST_EXCEPTION, Future
from functools import partial
from types import SimpleNamespace

import numpy as np
import pytest
from helpers_gate import wait_at

from parallelz import Client, Cluster, ConnectionFileError, settings

pytestmark = pytest.mark.process


def shifted(values, by=1):
    values += by
    return values


@pytest.mark.parametrize("size", [3, 300_000])
def test_arrays_of_an_executor_are_writable_copies(rc, size):
    executor, values = rc.executor(), np.zeros(size)
    results = [
        executor.submit(shifted, values).result(),
        executor.submit(shifted, values=values).result(),
        executor.submit(partial(shifted, values)).result(),
        executor.submit(lambda d: {"a": [shifted(*d["a"])]}, {"a": (values,)}).result()["a"][0],
        *executor.map(shifted, [values] * 4),
        *executor.map(shifted, np.zeros((4, size)), chunksize=2),
    ]
    for result in results:
        result *= 2
        assert (result == 2).all()
    assert not values.any()


def test_an_executor_keeps_shared_arrays_shared(rc):
    def change(model, weights, again):
        weights += 1
        return model.weights[0], again is weights

    model = SimpleNamespace(weights=np.zeros(3))
    assert rc.executor().submit(change, model, model.weights, model.weights).result() == (
        1,
        True,
    )


@pytest.mark.parametrize("size", [3, 300_000])
def test_an_executor_keeps_an_array_of_a_partial_shared(rc, size):
    def change(given, *, named):
        given += 1
        return named["values"][0]

    values = np.zeros(size)
    function = partial(change, named={"values": values})
    assert rc.executor().submit(function, values).result() == 1
    assert list(rc.executor().map(function, [values] * 3)) == [1, 1, 1]


def test_an_argument_that_the_function_has_too_is_writable(rc):
    values = np.zeros(3)
    assert rc.executor().submit(lambda same: shifted(same)[0] + values[0], values).result() == 2


def test_only_a_generator_that_the_tasks_use_causes_a_warning(lv):
    class Model:
        __module__ = "__main__"

        def __init__(self):
            self.rng, self.weight = np.random.default_rng(0), 2

    models = [Model()] * 2
    assert lv.map_sync(lambda model: model.weight, models) == [2, 2]
    with pytest.warns(UserWarning, match="same random generator"):
        lv.map_sync(lambda model: model.rng.normal(), models)


def test_arrays_of_views_stay_read_only(lv):
    with pytest.raises(ValueError, match="read-only"):
        lv.apply_sync(shifted, np.zeros(3))


@pytest.mark.posix(reason="it forks")
def test_a_process_that_a_task_has_just_forked_can_be_terminated(lv):
    def exit_code():
        child = multiprocessing.get_context("fork").Process(target=time.sleep, args=(30,))
        child.start()
        child.terminate()
        child.join()
        return child.exitcode

    assert lv.apply_sync(exit_code) == -signal.SIGTERM


def test_pools_know_their_size(rc):
    pools = rc.load_balanced_view(), rc[:], rc[0], rc.executor(), rc.executor([1])
    assert [pool.size for pool in pools] == [2, 2, 1, 2, 1]


def test_a_client_waits_for_any_future(rc, lv):
    future = Future()
    assert not rc.wait(future, timeout=0)
    assert not lv.wait(iter([lv.apply_async(abs, 1), future]), timeout=0.01)
    result = lv.apply_async(abs, 1)
    result.add_done_callback(future.set_result)
    assert rc.wait([future, [result]], timeout=60)
    with pytest.raises(TypeError, match="is not a task"):
        rc.wait([1.5])


@pytest.mark.parametrize("return_when", [FIRST_COMPLETED, FIRST_EXCEPTION])
def test_a_progress_bar_can_end_with_the_first_task(dv, tmp_path, return_when):
    result = dv.map_async(wait_at, [tmp_path / "gate", None])
    result.wait_interactive(return_when=return_when)
    assert result.progress == 1
    (tmp_path / "gate").touch()
    assert result.wait(60)


def test_the_reply_of_a_cell_has_outputs_metadata_and_rich_values(rc):
    code = "from IPython.display import HTML, display\ndisplay(5)\nHTML('<b>x</b>')"
    result = rc.execute(code, targets=0)
    reply = result.get()
    assert [each["data"] for each in reply.outputs] == [{"text/plain": "5"}]
    assert (reply._repr_html_(), reply._repr_png_()) == ("<b>x</b>", None)
    assert reply.msg_id == reply["msg_id"] == reply.metadata["msg_id"] == result.msg_ids[0]
    silent = rc.execute("5", targets=0, silent=True).get()
    assert (silent.execute_result, silent.execution_count) == (None, reply.execution_count)


def test_a_client_in_a_task_belongs_to_the_cluster_of_that_task(rc, tmp_path):
    def pids():
        with Client() as inner:
            return sorted(each.peer.pid for each in inner.connection.ledger.engines.values())

    with Cluster(1, store="none"), Cluster(1, profile_dir=tmp_path, store="none") as other:
        assert rc[0].apply_sync(pids) == sorted(rc[:].apply_sync(os.getpid))
        assert other[0].apply_sync(pids) == other[:].apply_sync(os.getpid)

        file = settings.connection_file(tmp_path, "", "client")
        hidden = file.rename(tmp_path / "hidden")
        with pytest.raises(ConnectionFileError, match="cluster of that task"):
            other[0].apply_sync(pids)  # and not the default cluster
        hidden.rename(file)
