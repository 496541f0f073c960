"""A client stops waiting only if the controller and its launcher are both gone."""

import subprocess
import sys

import pytest

from parallelz.client.wire.controller_watch import CHECK_PERIOD_S, ControllerWatch
from parallelz.system.processes import children

NOTE = (
    "import pathlib, sys; from parallelz.transport.controller_pids import note_pids;"
    " note_pids(pathlib.Path(sys.argv[1]))"
)
LAUNCH = "import subprocess, sys; subprocess.run([sys.executable, '-c', *sys.argv[1:]])"


def reasons_after(directory, *checks):
    reasons = []
    watch = ControllerWatch(directory, reasons.append, lambda: "run `stop it`")
    for periods, is_awaited in checks:
        watch.tick(periods * CHECK_PERIOD_S, is_awaited=is_awaited)
    return reasons


@pytest.mark.process
def test_a_client_gives_up_in_a_long_outage_if_both_have_ended(tmp_path):
    subprocess.run([sys.executable, "-c", LAUNCH, NOTE, tmp_path], check=True)
    (reason,) = reasons_after(tmp_path, (0, True), (1, True))
    assert "To clean up, run `stop it`." in reason
    assert reasons_after(tmp_path, (0, True), (0.5, False), (1, True), (1.5, True)) == []


@pytest.mark.process
def test_a_client_waits_while_the_launcher_lives(tmp_path):
    assert children.start([sys.executable, "-c", NOTE, str(tmp_path)]).wait() == 0
    assert reasons_after(tmp_path, (0, True), (1, True), (2, True)) == []


def test_a_client_waits_for_a_controller_that_has_left_no_note(tmp_path):
    assert reasons_after(tmp_path, (0, True), (1, True)) == []
    assert reasons_after(None, (0, True), (1, True)) == []
