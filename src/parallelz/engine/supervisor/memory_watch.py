"""Measures a supervisor's engines, enforces their limit, and recognises the kernel's kills."""

from __future__ import annotations

import math
from collections.abc import Collection

from parallelz.engine.supervisor.children import Child
from parallelz.options.values import size_text
from parallelz.protocol.messages import EnginesMeasured, Usage
from parallelz.system.memory.limits import OomCounter, available_bytes
from parallelz.system.processes import descendants, process_memory
from parallelz.system.processes.process_signals import SIGKILL
from parallelz.worker.exit_causes import OUT_OF_MEMORY

CHECK_PERIOD_S = 0.5
DYING_S = 30.0  # a process takes seconds to give back hundreds of gigabytes


class MemoryWatch:
    """Measures a supervisor's engines, and kills those that use more than `limit` bytes.

    None means no limit. It also tells whether the system has killed an engine for lack of
    memory.
    """

    def __init__(self, limit: int | None) -> None:
        self._limit = limit
        self._due_s = 0.0
        self._meter = descendants.UsageMeter()
        self._counter = OomCounter()
        self._kill_count = self._counter.read()
        self._unexplained_count = 0  # recent kills whose victims are not known
        self._killed_s = -math.inf

    def tick(self, children: Collection[Child], now_s: float) -> float:
        """Kill the engines that, with their subprocesses, use more memory than the limit.

        Return the monotonic time of the next check, or infinity if there is no limit.
        """
        if now_s >= self._due_s:
            self._due_s = now_s + CHECK_PERIOD_S
            self._count_kills(now_s)
            if self._limit:
                _enforce(self._limit, children, now_s)
        return self._due_s if self._limit else math.inf

    def _count_kills(self, now_s: float) -> None:
        if now_s > self._killed_s + DYING_S:
            self._unexplained_count = 0
        if (count := self._counter.read()) > self._kill_count:
            self._unexplained_count += count - self._kill_count
            self._kill_count, self._killed_s = count, now_s

    def cause(self, child: Child, code: int, now_s: float) -> str:
        """Return a text for the user that says why an engine has exited with `code`.

        A SIGKILL that the supervisor did not send is blamed on lack of memory if the kernel has
        recently killed a process for that. Then `child.killed_bytes` is set to the memory that
        its task used.
        """
        self._count_kills(now_s)
        if code != -SIGKILL or child.was_killed or not self._unexplained_count:
            return child.cause(code)
        self._unexplained_count -= 1
        child.killed_bytes = max(child.peak_bytes - child.started.held_bytes, 1)
        earlier = _held_before(child, child.peak_bytes)
        return OUT_OF_MEMORY + earlier

    def measure(self, children: Collection[Child]) -> EnginesMeasured:
        """Return the CPU and memory use of each engine, and the host's available memory."""
        before_bytes, usage, task_bytes = available_bytes(), {}, {}
        found = self._meter.measure([child.pid for child in children])
        for child in (each for each in children if each.pid in found):
            percent, nbytes = found[child.pid]
            shared_bytes = process_memory.shared_bytes(child.pid)
            task_bytes[child.session_id] = max(
                nbytes - shared_bytes - child.started.held_bytes, 0
            )
            usage[child.session_id] = Usage(percent, nbytes, self._limit)
        # Tasks may have grown or shrunk meanwhile, and no byte may count twice.
        return EnginesMeasured(usage, min(before_bytes, available_bytes()), task_bytes)


def _enforce(limit: int, children: Collection[Child], now_s: float) -> None:
    tree = descendants.ProcessTree()
    for child in (each for each in children if not each.end_reason):
        frames_bytes = child.started.frames_bytes  # the engine drops these above its limit
        used = descendants.memory_of(child.pid, tree.family(child.pid))
        if used - frames_bytes > limit:
            child.is_over_limit = True
            reason = (
                f"used {size_text(used)} of memory, more than its limit of"
                f" {size_text(limit)} (memory_limit, --memory-limit){_held_before(child, used)}"
            )
            child.end(reason, now_s)


def _held_before(child: Child, used_bytes: int) -> str:
    """Return a sentence for an out-of-memory error about what earlier tasks have left.

    Return "" if they have left less than a tenth of `used_bytes` in the engine.
    """
    if 10 * child.started.left_bytes < used_bytes:
        return ""
    return (
        f". The engine already held {size_text(child.started.held_bytes)} before the task, in"
        " variables, libraries or a leak of earlier tasks"
    )
