"""The first process of a batch job. It replaces a supervisor that is killed.

Without it the job would end with its supervisor, and a new job might wait in the queue for
hours. The leader forks the supervisor before there is any socket or thread, and then only
waits, so it needs little memory and there is little that can go wrong in it.
"""

from __future__ import annotations

import contextlib
import logging
import os
import signal
import sys
import time
from types import FrameType

from parallelz.engine.supervisor.children import PASSED_ON, cause_of
from parallelz.system.backoff import Backoff

logger = logging.getLogger(__name__)


def lead_job(*, passes_signals: bool) -> int:
    """Fork a supervisor, and another one each time that it is killed.

    Only the supervisors return from this function. The leader exits with the status of the last
    one. After SIGTERM it is 143, so that Kubernetes replaces pods that it has evicted.

    Parameters
    ----------
    passes_signals
        Whether the batch system sends signals only to the leader, which then forwards them.
        SIGTERM is always forwarded, and ends the job.

    Returns
    -------
    int
        The pid of the leader: when it is gone, the supervisor must end.
    """
    leader = _Leader(passes_signals=passes_signals)
    pid = os.getpid()
    while leader.fork():
        leader.wait()
    return pid


class _Leader:
    def __init__(self, *, passes_signals: bool) -> None:
        self._passes_signals = passes_signals
        self._is_ending = False
        self._pid = 0  # of the supervisor; 0: there is none now
        self._started_s = 0.0
        self._backoff = Backoff()
        numbers = (signal.SIGTERM, *PASSED_ON)
        self._usual = {number: signal.signal(number, self._take) for number in numbers}

    def _take(self, number: int, _frame: FrameType | None) -> None:
        is_end = number == signal.SIGTERM
        if is_end and not self._pid:
            sys.exit(128 + number)  # no supervisor has to end first
        self._is_ending = self._is_ending or is_end
        if self._pid and (is_end or self._passes_signals):
            with contextlib.suppress(ProcessLookupError):
                os.kill(self._pid, number)

    def fork(self) -> bool:
        """Start a supervisor; return True in the leader and False in the supervisor.

        If the system refuses, try again until it allows that.
        """
        while True:
            self._started_s = time.monotonic()
            try:
                return self._fork() != 0
            except OSError as error:  # such as too many processes, which may pass
                logger.warning("! cannot start a supervisor yet; trying again: %s", error)
                time.sleep(self._backoff.after(0.0))

    def _fork(self) -> int:
        signal.pthread_sigmask(signal.SIG_BLOCK, self._usual)  # until the pid is known
        try:
            self._pid = os.fork()
            if not self._pid:
                for number, handler in self._usual.items():
                    signal.signal(number, handler)
        finally:
            signal.pthread_sigmask(signal.SIG_UNBLOCK, self._usual)
        return self._pid

    def wait(self) -> None:
        """Wait until the supervisor was killed and may be replaced; otherwise exit."""
        pid = 0
        while pid != self._pid:  # the first process of a container gets all orphans, too
            pid, status = os.waitpid(-1, 0)
        self._pid = 0
        code = os.waitstatus_to_exitcode(status)
        if self._is_ending:
            sys.exit(128 + signal.SIGTERM)
        if code >= 0:
            sys.exit(code)
        pause_s = self._backoff.after(time.monotonic() - self._started_s)
        logger.warning("! the supervisor was %s; starts another one", cause_of(code))
        time.sleep(pause_s)  # its engines notice, and end
