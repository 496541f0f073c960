"""Finds out whether a peer is dead, stopped or only unreachable after its connection broke.

libzmq answers heartbeats in a thread of its own. So a connection breaks if the process has
ended or is stopped, or if the network fails, but not if user code holds the GIL.
"""

from __future__ import annotations

import enum

import psutil

from parallelz.protocol.messages import PeerInfo


class Verdict(enum.Enum):
    """The state of a peer whose connection broke."""

    DEAD = "dead"
    STOPPED = "stopped by a signal"
    TRACED = "held by a debugger"
    AWAY = "away"


def judge(peer: PeerInfo, host_id: str) -> Verdict:
    """Return the state of a peer. On other hosts it is always `AWAY`."""
    if peer.host_id != host_id or peer.pid <= 0:
        return Verdict.AWAY
    try:
        status = psutil.Process(peer.pid).status()
    except psutil.NoSuchProcess:
        return Verdict.DEAD
    except (psutil.AccessDenied, OSError):  # or no more files can be opened
        return Verdict.AWAY
    if status in (psutil.STATUS_ZOMBIE, psutil.STATUS_DEAD):
        return Verdict.DEAD
    if status == psutil.STATUS_STOPPED:
        return Verdict.STOPPED
    if status == psutil.STATUS_TRACING_STOP:
        return Verdict.TRACED
    return Verdict.AWAY
