"""A later program reads a saved map, and completes it with mended code or other options."""

from __future__ import annotations

import subprocess
import sys
import threading
import time
import types

import numpy as np
import pytest

import parallelz
from parallelz import Client, CorrectnessWarning, TaskTimeout
from parallelz.store.saved_maps import path_of, read_about, root, size_of_map

pytestmark = [pytest.mark.process, pytest.mark.filterwarnings("error::UserWarning")]

TIMEOUT_S = 60
GUARD = threading.Lock()  # which has no fingerprint

SCRIPT = """
import dataclasses, enum, os, sys, warnings
import parallelz

class Mode(enum.Enum):
    FAST = 0
    EXACT = 1

@dataclasses.dataclass
class Fit:
    mode: Mode
    cost: int

class Diverged(Exception):
    pass

def prepare():
    global offset
    offset = 100

def fit(mode):
    if mode is Mode.EXACT and not os.path.exists("mended"):
        raise Diverged
    return Fit(mode, offset + rates[0])

def mended(mode):
    return Fit(mode, -offset - rates[0] if mode is Mode.EXACT else 0)

def resubmit(name, **changes):
    with warnings.catch_warnings(record=True, action="always") as told:
        first, second = rc.resubmit(name, **changes).get()
    assert first == Fit(Mode.FAST, 110) and second.mode is Mode.EXACT
    return second.cost, " ".join(str(each.message) for each in told)

rc = parallelz.Client(profile_dir=sys.argv[1])
lv = rc.load_balanced_view()
"""
YESTERDAY = """
rc.add_initializer(prepare)
rc[:].push({"rates": [10] * 200_000}, persist=True, block=True)
for name in "abcde":
    lv.map_sync(fit, Mode, save_as=name, return_exceptions=True)
with parallelz.Client(profile_dir=sys.argv[1]) as plain:
    result = plain.load_balanced_view().apply_async(lambda: Fit(Mode.FAST, 1))
    result.get()
    print(result.msg_ids[0])
"""
TODAY = """
first, second = parallelz.load("a")
assert first == Fit(Mode.FAST, 110) and isinstance(second, Diverged)
assert rc.get_result(sys.argv[2]).get() == rc.resubmit(sys.argv[2]).get() == Fit(Mode.FAST, 1)
open("mended", "w").close()
print(*resubmit("a"))
print(*resubmit("b", function=mended))
rc.add_initializer(prepare)
rc[:].push({"rates": [10] * 200_000}, persist=True, block=True)
print(*resubmit("c"))
rc[:].push({"rates": [30]}, persist=True, block=True)
print(*resubmit("d"))
assert lv.map_sync(fit, [Mode.FAST] * 8) == [Fit(Mode.FAST, 130)] * 8
print(*resubmit("e", function=mended))
"""


@pytest.fixture(autouse=True)
def own_directory(tmp_path, monkeypatch):
    monkeypatch.setenv("IPYTHONDIR", str(tmp_path / "ipython"))


def test_the_next_run_has_its_own_classes_and_is_told_which_values_are_used(rc, tmp_path):
    def run(text, *arguments):
        script = tmp_path / "script.py"
        script.write_text((SCRIPT + text).replace('"mended"', repr(str(tmp_path / "mended"))))
        command = [sys.executable, script, rc.cluster.profile_dir, *arguments]
        output = subprocess.check_output(command, text=True, timeout=2 * TIMEOUT_S)
        return [line.strip() for line in output.splitlines()]

    *silent, saved, present = run(TODAY, *run(YESTERDAY))
    assert silent == ["110", "-110", "110"]
    assert saved.startswith("110 ")
    assert "'rates' is used as it was saved" in saved
    assert present.startswith("-130 ")
    assert "'rates' is used as this program has it now" in present


def test_mended_code_runs_only_on_request_and_keeps_the_seed(rc, lv):
    def inverse(n):
        return parallelz.rng().random() / n

    before = lv.map_sync(inverse, [1, 0], seed=3, save_as="x", return_exceptions=True)

    def inverse(n):
        return -parallelz.rng().random()

    with pytest.warns(CorrectnessWarning, match="saved function runs.*code of .*inverse"):
        assert isinstance(rc.resubmit("x").get(TIMEOUT_S)[1], ZeroDivisionError)
    expected = [before[0], lv.map_sync(inverse, [1, 0], seed=3)[1]]
    assert rc.resubmit("x", function=inverse).get(TIMEOUT_S) == parallelz.load("x") == expected


def test_a_change_behind_a_lambda_is_noticed_even_without_a_fingerprint(rc, lv):
    def solve(n):
        return 1 / n and GUARD

    lv.map_sync(lambda n: solve(n - 1), [1], save_as="x", return_exceptions=True)
    rc.resubmit("x", block=True)

    def solve(n):  # noqa: F811
        return n and GUARD

    with pytest.warns(CorrectnessWarning, match="code of .*solve"):
        rc.resubmit("x", block=True)


def test_flags_replace_only_their_own_options(rc, lv):
    limited = lv.with_flags(max_runtime=0.05, label="night")
    (error,) = limited.map_sync(time.sleep, [1.5], save_as="x", return_exceptions=True)
    assert isinstance(error, TaskTimeout)
    result = rc.resubmit("x", max_runtime=None, targets=rc.ids[-1])
    assert result.get(TIMEOUT_S) == [None]
    assert (result.metadata[0].label, result.metadata[0].engine_id) == ("night", rc.ids[-1])


def test_bad_changes_submit_nothing(rc, lv):
    result = lv.map_async(abs, ["text"], save_as="x", return_exceptions=True)
    result.get(TIMEOUT_S)
    count = len(rc.history)
    for name, value in [("function", 3), ("seed", 1), ("keep", True), ("retries", "many")]:
        with pytest.raises(TypeError, match=name):
            rc.resubmit("x", **{name: value})
    with pytest.raises(TypeError, match="only for a map with save_as"):
        rc.resubmit(result.msg_ids, retries=1)
    assert len(rc.history) == count


def test_unfinished_items_are_named_and_can_be_cancelled(rc, lv):
    lv.map_async(time.sleep, [600], save_as="x", return_exceptions=True)
    with pytest.warns(CorrectnessWarning, match="1 unfinished"):
        rc.resubmit("x", function=abs)
    running = rc.get_result("x")
    running.cancel()
    running.wait(TIMEOUT_S)
    assert rc.resubmit("x", function=abs).get(TIMEOUT_S) == [600]


def test_arguments_from_the_functions_own_data_become_copies_with_a_warning(rc, lv):
    rows = [[0], [2]]
    lv.map_sync(lambda row: len(rows) / row[0], rows, save_as="x", return_exceptions=True)
    with pytest.warns(CorrectnessWarning, match="gets copies"):
        assert rc.resubmit("x", function=list).get(TIMEOUT_S) == [[0], 1]


@pytest.mark.parametrize("convert", [np.array, np.ndarray.tolist, np.ndarray.tobytes])
def test_an_object_inside_all_items_is_saved_once(rc, lv, convert):
    table = convert(np.random.default_rng(0).random(20_000))
    items = [types.SimpleNamespace(name="x" * n, table=table) for n in range(20)]
    lv.map_sync(abs, items, save_as="x", return_exceptions=True)
    assert size_of_map(path_of("x", root())) < 2 * 180_000
    result = rc.resubmit("x", function=lambda item: item.table[len(item.name)])
    assert result.get(TIMEOUT_S) == [*table[:20]]


def test_a_large_shared_argument_stays_shared_for_another_function(rc, lv):
    table = np.arange(300_000)
    lv.map_sync(abs, range(8), [table] * 8, save_as="x", return_exceptions=True)
    result = rc.resubmit("x", function=lambda n, table: table[n])
    assert result.get(TIMEOUT_S) == [*range(8)]
    records = rc.db_query({"msg_id": {"$in": result.msg_ids}}, ["payload_bytes"])
    assert sum(each["payload_bytes"] for each in records) < 3 * table.nbytes


def test_a_newer_push_of_the_same_client_wins(rc):
    share = eval("lambda table: table[1] / divisor", {"__name__": "__main__"})
    tables = [np.arange(300_000) * 2, np.arange(300_000) * 4] * 2
    with Client(profile_dir=rc.cluster.profile_dir) as own:
        own[:].push({"divisor": "none"}, persist=True, block=True)
        own.load_balanced_view().map_sync(share, tables, save_as="x", return_exceptions=True)
        own[:].push({"divisor": 2}, persist=True, block=True)
        with pytest.warns(CorrectnessWarning, match="'divisor' is used as this program has it"):
            assert own.resubmit("x").get(TIMEOUT_S) == [1, 2, 1, 2]


def test_the_initializer_of_a_pool_stays_for_another_function(rc):
    script = {"__name__": "__main__"}
    exec("def prepare(): global base; base = 5\ndef read(text): return int(text, base)", script)
    with Client(profile_dir=rc.cluster.profile_dir) as own:
        own.add_initializer(int)
        with own.pool(initializer=script["prepare"]) as pool:
            pool.view.map_sync(abs, ["11"], save_as="x", return_exceptions=True)
        assert read_about(path_of("x", root())).function == "abs"
        assert own.resubmit("x", function=script["read"]).get(TIMEOUT_S) == [6]
