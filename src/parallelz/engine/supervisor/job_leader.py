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
    leader_pid, backoff = os.getpid(), Backoff()
    pid, is_ending = 0, False  # of the supervisor; 0: there is none now

    def take(number: int, _frame: FrameType | None) -> None:
        nonlocal is_ending
        is_end = number == signal.SIGTERM
        if is_end and not pid:
            sys.exit(128 + number)  # no supervisor has to end first
        is_ending = is_ending or is_end
        if pid and (is_end or passes_signals):
            with contextlib.suppress(ProcessLookupError):
                os.kill(pid, number)

    usual = {number: signal.signal(number, take) for number in (signal.SIGTERM, *PASSED_ON)}
    while True:
        started_s = time.monotonic()
        signal.pthread_sigmask(signal.SIG_BLOCK, usual)  # until the pid is known
        try:
            if not (pid := os.fork()):
                for number, handler in usual.items():
                    signal.signal(number, handler)
                return leader_pid
        except OSError as error:  # such as too many processes, which may pass
            logger.warning("! cannot start a supervisor yet; trying again: %s", error)
        finally:
            signal.pthread_sigmask(signal.SIG_UNBLOCK, usual)
        if pid:
            code, pid = _exit_code_of(pid), 0
            if is_ending or code >= 0:
                sys.exit(128 + signal.SIGTERM if is_ending else code)
            logger.warning("! the supervisor was %s; starts another one", cause_of(code))
        time.sleep(backoff.after(time.monotonic() - started_s))  # its engines notice, and end


def _exit_code_of(pid: int) -> int:
    while True:  # the first process of a container gets all orphans, too
        ended_pid, status = os.waitpid(-1, 0)
        if ended_pid == pid:
            return os.waitstatus_to_exitcode(status)
