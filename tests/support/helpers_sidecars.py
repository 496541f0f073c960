"""Finds the processes of sidecars, which are no descendants of the tests."""

from __future__ import annotations

import contextlib
import tempfile
import threading
import time

import psutil

SIGNS = ("parallelz.sidecars", "idle_sidecar", "sleep 1000", "raylet", "gcs_server", "ray::")
END_TIMEOUT_S = 10.0


def sidecars() -> list[str]:
    """Return the commands of all sidecars, and what they have started, of this run of tests."""
    found = []
    for process in psutil.process_iter():
        with contextlib.suppress(psutil.Error):
            command = " ".join(process.cmdline())
            is_sidecar = any(sign in command for sign in SIGNS)
            if is_sidecar and process.environ().get("TMPDIR") == tempfile.gettempdir():
                found.append(command)
    return found


def check_all_have_ended(timeout_s: float = END_TIMEOUT_S) -> None:
    """Wait until no sidecar is left."""
    give_up_s = time.monotonic() + timeout_s
    while left := sidecars():
        assert time.monotonic() < give_up_s, left
        threading.Event().wait(0.02)
