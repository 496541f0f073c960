"""Maps with ``save_as``: results by name, for other programs and without a cluster."""

from __future__ import annotations

import dataclasses
import json
import os
import re
import subprocess
import sys
import threading
import time

import numpy as np
import psutil
import pytest
from helpers_gate import append, wait_at
from helpers_systems import KILLED_STATUS, open_to_everyone

import parallelz
from parallelz import Client, Cluster, CompositeError, SerializationError, TaskLost
from parallelz.cli import ipclusterz
from parallelz.client.saved import reading
from parallelz.store import saved_maps

if sys.platform != "win32":
    import resource


pytestmark = pytest.mark.process

TIMEOUT_S = 60
LENGTH = 300_000  # of an array of 2.4 MB, which is too large for the history


@pytest.fixture(autouse=True)
def own_directory(tmp_path, monkeypatch):
    monkeypatch.setenv("IPYTHONDIR", str(tmp_path / "ipython"))


def wait_until(is_so):
    until_s = time.monotonic() + TIMEOUT_S
    while not is_so():
        assert time.monotonic() < until_s
        time.sleep(0.01)


def listed(capsys):
    args = ipclusterz.build_parser().parse_args(["results", "--output", "json"])
    assert ipclusterz.run(args) == 0
    rows = json.loads(capsys.readouterr().out)
    return [(row["name"], row["done"], row["failed"], row["count"]) for row in rows]


def test_items_of_any_size_come_back_in_order(rc, lv):
    @dataclasses.dataclass
    class Field:
        values: object

    sizes = [0, 1, 500, 20_000, LENGTH, *[3] * 200]
    lv.map_sync(lambda n: Field(np.arange(n)), sizes, chunksize=7, save_as="fields")
    rc.purge_everything()
    for fields in parallelz.load("fields"), rc.get_result("fields").get(TIMEOUT_S):
        assert [each.values.tolist() for each in fields] == [[*range(n)] for n in sizes]


def test_resubmit_runs_only_what_has_failed_with_the_same_seed(rc, lv, tmp_path, capsys):
    large = np.ones(LENGTH)

    def work(number, block):
        append(tmp_path / "runs", str(number))
        if number in (1, 2) and not (tmp_path / "mended").exists():
            raise ValueError(number)
        return parallelz.rng().random() + large.sum() + block.sum()

    arguments = (range(4), [np.arange(LENGTH)] * 4)
    lv.map_async(work, *arguments, seed=1, save_as="x").get(TIMEOUT_S, return_exceptions=True)
    with pytest.raises(CompositeError, match="items 1 to 2"):
        rc.get_result("x").get(TIMEOUT_S)
    with pytest.raises(ValueError, match=r"2 failed \(items 1 to 2\)"):
        parallelz.load("x")
    rest = parallelz.load("x", return_exceptions=True)
    assert [isinstance(each, ValueError) for each in rest] == [False, True, True, False]
    assert listed(capsys) == [("x", 2, 2, 4)]
    (tmp_path / "mended").touch()
    rc.purge_everything()
    with Client(profile_dir=rc.cluster.profile_dir) as other:
        completed = other.resubmit("x").get(TIMEOUT_S)
    assert sorted((tmp_path / "runs").read_text()) == [*"011223"]
    assert parallelz.load("x") == completed == lv.map_sync(work, *arguments, seed=1)


def test_other_clients_follow_it_and_do_not_submit_running_items_again(rc, lv, tmp_path):
    def work(number):
        append(tmp_path / "runs", str(number))
        while number == 2 and not (tmp_path / "go").exists():
            time.sleep(0.01)
        return number

    lv.map_async(work, range(3), save_as="x")
    with Client(profile_dir=rc.cluster.profile_dir) as other:
        ar = other.get_result("x")
        wait_until(lambda: ar.progress == 2)
        with pytest.raises(CompositeError, match=r"1 missing \(items 2\).*waits") as caught:
            parallelz.load("x")
        assert "got lost" not in str(caught.value)
        assert isinstance(parallelz.load("x", return_exceptions=True)[2], TaskLost)
        again = other.resubmit("x")
        assert not ar.ready()
        (tmp_path / "go").touch()
        assert list(ar) == again.get(TIMEOUT_S) == [0, 1, 2]
    assert sorted((tmp_path / "runs").read_text()) == [*"012"]


@pytest.mark.parametrize("name", ["../../up", "/", "run-1", "é\n\0" * 300])
def test_a_name_is_data_and_in_use_until_it_is_deleted(rc, lv, name, capsys):
    lv.map_sync(abs, [-1], save_as=name)
    with pytest.raises(FileExistsError, match=r"parallelz\.delete_saved\("):
        lv.map_sync(abs, [-2], save_as=name)
    assert rc.get_result(name).get(TIMEOUT_S) == lv.get_result(name).get(TIMEOUT_S) == [1]
    assert listed(capsys) == [(name, 1, 0, 1)]
    parallelz.delete_saved(name)
    assert os.listdir(saved_maps.root()) == []
    with pytest.raises(KeyError, match="ipclusterz results"):
        parallelz.load(name)


def test_late_results_of_a_deleted_map_do_not_enter_its_successor(rc, lv, tmp_path):
    def late(_):
        while not (tmp_path / "go").exists():
            time.sleep(0.01)
        return "old"

    def fail(_):
        raise ValueError

    old = lv.map_async(late, [0], save_as="x")
    assert ipclusterz.run(ipclusterz.build_parser().parse_args(["results", "delete", "x"])) == 0
    lv.map_sync(fail, [0], save_as="x", return_exceptions=True)
    (tmp_path / "go").touch()
    assert old.get(TIMEOUT_S) == ["old"]
    with pytest.raises(KeyError, match="'x' has been deleted"):
        rc.get_result(old)
    assert isinstance(parallelz.load("x")[0], ValueError)


def test_a_cluster_without_a_history_knows_which_items_it_runs(lv, tmp_path, monkeypatch):
    def late(item):
        while not (tmp_path / "go").exists():
            time.sleep(0.01)
        return item

    monkeypatch.setattr(reading, "ARRIVAL_S", 0)
    with Cluster(1, profile_dir=tmp_path / "p", store="none") as rc:
        own = rc.load_balanced_view().map_async(late, range(3), save_as="own")
        other = lv.map_async(late, [0], save_as="other")
        try:
            assert rc.resubmit("own").msg_ids == own.msg_ids
            assert rc.get_result("other").wait(TIMEOUT_S)  # it is lost, as far as rc can tell
        finally:
            (tmp_path / "go").touch()
        assert (rc.get_result("own").get(TIMEOUT_S), other.get(TIMEOUT_S)) == ([0, 1, 2], [0])


def test_a_refused_map_leaves_its_name_free(rc, lv):
    with pytest.raises(SerializationError, match="item 1"):
        lv.map_async(id, [0, threading.Lock()], save_as="x")
    with pytest.raises(TypeError, match="load_balanced_view"):
        rc[:].map_async(abs, [0], save_as="x")
    with pytest.raises(parallelz.CannotCache, match="save_as"):
        lv.map_async(abs, [0], save_as="x", cache=True)
    with pytest.raises(ValueError, match="1 to 1000 characters"):
        lv.map_async(abs, [0], save_as="")
    assert lv.map_sync(abs, [], save_as="x") == parallelz.load("x") == []
    open_to_everyone(saved_maps.root(), writable=True)
    with pytest.raises(parallelz.ClusterError, match="cannot save"):
        lv.map_async(abs, [0], save_as="y")
    assert not saved_maps.exists("y")
    with pytest.raises(PermissionError, match="other users"):
        parallelz.load("x")


@pytest.mark.linux(reason="only there pools fork")
def test_forked_workers_are_refused_because_their_results_need_the_program():
    script = """
import multiprocessing, parallelz
with parallelz.Pool(1, context=multiprocessing.get_context("fork")) as pool:
    pool.view.map_sync(abs, [0], save_as="x")
"""
    ran = subprocess.run([sys.executable, "-c", script], capture_output=True, text=True)
    assert "ValueError: save_as needs results that other programs" in ran.stderr


def test_a_damaged_result_is_named_and_computed_again(rc, lv):
    lv.map_sync(np.ones, [LENGTH], save_as="x")
    (path,) = saved_maps.root().glob("*/*/results/*.log")
    with path.open("r+b") as file:
        file.seek(LENGTH)
        file.write(b"damage")
    with pytest.raises(CompositeError, match="1 unreadable here"):
        parallelz.load("x")
    assert "is damaged" in str(parallelz.load("x", return_exceptions=True)[0])
    rc.resubmit("x").get(TIMEOUT_S)
    assert parallelz.load("x")[0].sum() == LENGTH


def test_the_history_keeps_large_results_of_tagged_tasks_that_nobody_has_read(rc):
    with Client(profile_dir=rc.cluster.profile_dir) as evening:
        ar = evening.load_balanced_view().map_async(np.ones, [LENGTH], tags={"sweep": "a"})
        assert ar.wait(TIMEOUT_S)
    assert rc.get_result(ar.msg_ids[0]).get(TIMEOUT_S).sum() == LENGTH


@pytest.mark.linux(reason="it sets limits of another process")
@pytest.mark.usefixtures("notices_are_warnings")
def test_a_full_disk_is_reported_and_loses_nothing_that_was_saved(tmp_path, recwarn):
    with Cluster(1, profile_dir=tmp_path / "p") as rc:
        pid, kind = rc.cluster.controller.pid, resource.RLIMIT_FSIZE
        before = resource.prlimit(pid, kind)
        resource.prlimit(pid, kind, (3_000_000, before[1]))
        sizes = [1, LENGTH, 2 * LENGTH, 2]
        result = rc.load_balanced_view().map_async(np.ones, sizes, save_as="x")
        result.wait(TIMEOUT_S)
        rc.queue_status()  # its answer follows the notice, which the results may overtake
        arrays = result.get(TIMEOUT_S)  # warns of a notice that came together with that answer
        assert "File too large. Earlier results are safe" in str(recwarn.pop().message)
        assert [*map(len, arrays)] == sizes
        with pytest.raises(CompositeError, match=r"missing \(items 2"):
            parallelz.load("x")
        assert len(parallelz.load("x", return_exceptions=True)[1]) == LENGTH
        resource.prlimit(pid, kind, before)
        rc.resubmit("x").get(TIMEOUT_S)
    assert [*map(len, parallelz.load("x"))] == sizes


EVENING = f"""
import dataclasses, os, psutil, signal, sys, time
import numpy
from parallelz import Client

@dataclasses.dataclass
class Field:
    number: int
    values: object

def simulate(number, gates):
    while not os.path.exists(os.path.join(gates, str(number // 10))):
        time.sleep(0.01)
    return Field(number, numpy.full({LENGTH} if number % 3 == 0 else 5, number))

lv = Client(profile_dir=sys.argv[1]).load_balanced_view()
ar = lv.map_async(simulate, range(50), [sys.argv[2]] * 50, save_as="night run")
while ar.progress < 5:
    time.sleep(0.01)
psutil.Process().kill()
"""


@pytest.mark.filterwarnings("ignore:the controller has not answered", "ignore:tasks wait")
def test_it_survives_kills_of_program_controller_and_engines(tmp_path):
    def open_gate(number):
        (tmp_path / str(number)).touch()

    open_gate(0)
    with Cluster(2, profile_dir=tmp_path / "p") as rc:
        pids = rc[:].apply_sync(os.getpid)
        command = [sys.executable, "-c", EVENING, str(tmp_path / "p"), str(tmp_path)]
        assert subprocess.run(command, timeout=TIMEOUT_S).returncode == KILLED_STATUS
        ar = rc.get_result("night run")
        open_gate(1)
        wait_until(lambda: ar.progress > 10)
        psutil.Process(rc.cluster.controller.pid).kill()
        open_gate(2)
        wait_until(lambda: ar.progress == 30)
        for pid in pids:
            psutil.Process(pid).kill()
        open_gate(3)
        rc.cancel(ar.msg_ids[40:])  # first, because the new engines may begin with these
        wait_until(lambda: ar.progress >= 40)
    first = parallelz.load("night run", return_exceptions=True)
    assert [each.number for each in first[:30]] == [*range(30)]
    open_gate(4)
    with Cluster(1, profile_dir=tmp_path / "another") as rc:
        assert rc.resubmit("night run").wait(TIMEOUT_S)
    assert [(each.number, each.values.sum()) for each in parallelz.load("night run")] == [
        (n, n * (LENGTH if n % 3 == 0 else 5)) for n in range(50)
    ]


def test_why_and_story_take_the_name_of_a_map(rc, lv, tmp_path):
    night = lv.map_async(wait_at, [tmp_path / "gate"] * 2, save_as="tonight")
    night.wait_for_send()
    try:
        sentences = rc.why("tonight")
        assert len(sentences) == len(rc.story("tonight")) == 2
        assert all(re.search("queued|run|way|sent", each) for each in sentences), sentences
        assert "there is no task tomorrow" in rc.why("tomorrow")
        missing = parallelz.load("tonight", return_exceptions=True)[0]
        assert "If it is still queued or running" in str(missing)
    finally:
        (tmp_path / "gate").touch()
    night.get()
