"""What must hold after any kills, once a local cluster is quiet."""

from __future__ import annotations

import time

import psutil

from parallelz import Client
from parallelz.client.performance.remote_history import RemoteHistory

TIMEOUT_S = 45  # less than `Limits.client_grace_s`, after which a late loss is recorded anyway


def check_recorded_engines(rc: Client) -> None:
    """Check that the history soon lists exactly the living engines as present."""
    history = RemoteHistory(rc.connection)
    run = history.runs()[0].number
    give_up_s = time.monotonic() + TIMEOUT_S
    while True:
        present = {each.engine_uuid for each in history.engine_changes(run) if not each.cause}
        engines = [*rc.connection.ledger.engines.values()]
        living = {each.session_id for each in engines if psutil.pid_exists(each.peer.pid)}
        if present == living:
            return
        assert time.monotonic() < give_up_s, f"{living} are alive; the history has {present}"
        time.sleep(0.1)
