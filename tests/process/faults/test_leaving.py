"""What a program has submitted runs, however soon and however the program ends."""

from __future__ import annotations

import signal
import subprocess
import sys
import time
from pathlib import Path

import psutil
import pytest
from helpers_systems import KILLED_STATUS, WINDOWS

from parallelz import Client, Cluster

pytestmark = pytest.mark.process

TIMEOUT_S = 60
COUNT = 4000
SUBMIT = f"""
import os, psutil, signal, sys, threading, time
from parallelz import Client
rc = Client(profile_dir=sys.argv[1])
lv = rc.load_balanced_view()
ar = lv.map_async(abs, range({COUNT}), chunksize=1)
print(rc.connection.session_id, flush=True)
"""
WAIT_IN_GET = """
blocker = lv.apply_async(time.sleep, 60)
threading.Timer(0.1, os.kill, (os.getpid(), signal.SIGTERM)).start()
try:
    blocker.get()
finally:
    print("the program went on")
"""
ENDS = {
    "rc.close()": 0,
    "": 0,
    "sys.exit(3)": 3,
    "raise ValueError('no')": 1,
    "assert ar.wait_for_send(60); psutil.Process().kill()": KILLED_STATUS,
}
"""How a program ends, and its exit status."""
if not WINDOWS:  # where `os.kill` always kills
    ENDS["os.kill(os.getpid(), signal.SIGTERM); print('the program went on')"] = -signal.SIGTERM
    ENDS["os.kill(os.getpid(), signal.SIGHUP)"] = -signal.SIGHUP


def program(directory: Path, text: str) -> subprocess.Popen[str]:
    command = [sys.executable, "-c", SUBMIT + text, str(directory)]
    return subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True)


def test_all_that_was_submitted_runs_however_the_program_ends(tmp_path: Path) -> None:
    with Cluster(n=2, profile_dir=tmp_path) as rc:
        for end, status in ENDS.items():
            process = program(tmp_path, end)
            output, errors = process.communicate(timeout=TIMEOUT_S)
            assert process.returncode == status, errors
            session_id = output.strip()  # and nothing else
            task_ids = [f"{session_id}-{number}" for number in range(COUNT)]
            assert rc.wait(task_ids, TIMEOUT_S), end
        records = rc.db_query({"status": "ok"}, keys=["msg_id"])
        assert len(records) == COUNT * len(ENDS)


@pytest.mark.posix(reason="it uses signals that Windows lacks")
def test_a_signal_ends_a_program_that_waits_for_a_result(tmp_path: Path) -> None:
    with Cluster(n=1, profile_dir=tmp_path):
        process = program(tmp_path, WAIT_IN_GET)
        output, errors = process.communicate(timeout=TIMEOUT_S)
        assert process.returncode == -signal.SIGTERM, errors
        assert "Error" not in errors
        assert "went on" not in output


def test_a_client_does_not_wait_for_ever_for_a_frozen_controller(tmp_path: Path) -> None:
    with Cluster(n=1, profile_dir=tmp_path) as rc:
        assert rc.cluster.controller.pid  # type: ignore[attr-defined]
        pid = rc.cluster.controller.pid  # type: ignore[attr-defined]
        impatient = "from parallelz.client.wire import pump"
        impatient += "; pump.LEAVING_NOTICE_S = pump.LEAVING_AWAY_S = 0.5"
        freeze = f"{impatient}; psutil.Process({pid}).suspend(); lv.apply_async(abs, 1)"
        process = program(tmp_path, freeze)
        try:
            _, errors = process.communicate(timeout=TIMEOUT_S)
        finally:
            psutil.Process(pid).resume()
        assert process.returncode == 0
        assert "the last tasks may be lost" in errors


def test_a_client_that_leaves_a_cluster_that_was_stopped_does_not_wait(tmp_path: Path) -> None:
    cluster = Cluster(n=1, profile_dir=tmp_path)
    with cluster, Client(profile_dir=tmp_path) as other:
        other.load_balanced_view().apply_async(time.sleep, 60)
        cluster.stop_cluster_sync()
        start_s = time.monotonic()
        other.close()
        assert time.monotonic() - start_s < 5.0


CLEANUPS = """
import os, signal, sys, time
from parallelz.client.wire import closing
closing.at_fatal_signal(lambda: print("unregistered", flush=True))()
assert signal.getsignal(signal.SIGHUP) == signal.SIG_DFL
closing.at_fatal_signal(lambda: print("first", flush=True))
closing.at_fatal_signal(lambda: 1 / 0)
closing.at_fatal_signal(lambda: print("last", flush=True))
if sys.argv[1] == "stuck":
    closing.CLEANUP_TIMEOUT_S = 0.1
    closing.at_fatal_signal(lambda: time.sleep(600))
if os.fork():
    os.wait()
signal.raise_signal(signal.SIGHUP)
"""


@pytest.mark.posix(reason="it uses signals that Windows lacks")
@pytest.mark.parametrize(("kind", "called"), [("quick", ["last", "first"]), ("stuck", [])])
def test_cleanups_run_before_a_signal_ends_the_program(kind: str, called: list[str]) -> None:
    command = [sys.executable, "-c", CLEANUPS, kind]
    done = subprocess.run(command, capture_output=True, text=True, timeout=TIMEOUT_S)
    assert (done.returncode, done.stdout.split()) == (-signal.SIGHUP, called), done.stderr
