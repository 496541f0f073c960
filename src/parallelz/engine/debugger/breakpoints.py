"""Stops tasks at breakpoints, and opens failed tasks, for a user at a client.

The debugger runs in the thread of the task. It reads and writes through a `RemoteIO`, which
uses the connection of the engine. IPython is imported when the first task is debugged.
"""

from __future__ import annotations

import sys
import threading
import time
from functools import partial
from types import FrameType
from typing import Any

from parallelz.engine.debugger.post_mortem import KeptErrors
from parallelz.engine.debugger.remote_io import RemoteIO, Say
from parallelz.engine.options import EngineOptions
from parallelz.ids import SessionId, TaskId, number_of, session_of
from parallelz.protocol.messages import DebuggerSaid, TellDebugger
from parallelz.safe_strings import span_text, text_of
from parallelz.structures.lru import LRU
from parallelz.worker.breakpoint_hooks import catch_breakpoints
from parallelz.worker.namespace import main_module
from parallelz.worker.output.capture import output
from parallelz.worker.user_frames import users_part

CLIENTS_COUNT_MAX = 1000


class Debugging:
    """Lets the user at a client debug this engine's tasks, at breakpoints or after a failure.

    There is one object per process.
    """

    def __init__(self) -> None:
        self.kept = KeptErrors(0, {})
        self._say: Say | None = None
        self._wait_s = 0.0
        self._remote_io: RemoteIO | None = None  # of the running task, since it stopped first
        self._debuggers: dict[int, Any] = {}  # by thread, for the same time
        # By client: tasks below this number skip their breakpoints, because no user responded.
        self._unattended: LRU[SessionId, int] = LRU(CLIENTS_COUNT_MAX)

    def install(self, say: Say, options: EngineOptions) -> None:
        """Handle breakpoints and failures from now on.

        Parameters
        ----------
        say
            Sends a message to the client of a task; called from any thread.
        """
        main = main_module()
        self._say, self._wait_s = say, options.breakpoint_wait_s
        self.kept = KeptErrors(options.debug_memory, main.names)
        main.before_clear.append(self.kept.clear)
        catch_breakpoints(self.stop_at)

    def disown(self) -> None:
        """Detach a process that a task has forked from the engine's debugger.

        A breakpoint in that process then opens an ordinary `pdb`.
        """
        self._say = self._remote_io = None

    # -- called by the I/O thread and by signal handlers ------------------------------------

    def take(self, order: TellDebugger) -> bool:
        """Pass input from the user at a client to the debugger of the running task.

        Return True if the user wants to interrupt a debugger command. The caller must then send
        SIGINT to the main thread.
        """
        talk = self._remote_io
        if order.what == "seen" and order.text.isdecimal():
            session_id = session_of(order.task_id)
            if self._unattended.get(session_id) == sys.maxsize:  # a late answer
                self._unattended[session_id] = int(order.text)
        if talk is None or talk.task_id != order.task_id:
            if self._say is not None and order.what in ("open", "line"):
                self._say(DebuggerSaid(order.task_id, "closed"))  # it has ended meanwhile
            return False
        if order.what == "interrupt":
            talk.is_command_interrupted |= talk.is_open
            return talk.is_open
        talk.orders.put(order)
        return False

    def note_interrupt(self) -> None:
        """Tell the running task's debugger, if there is one, that an interrupt has arrived.

        A signal handler may call this.
        """
        if self._remote_io is not None:
            self._remote_io.note_interrupt()

    # -- in the running task ---------------------------------------------------------------

    def stop_at(self, frame: FrameType) -> None:
        """Pause the running task at a breakpoint, so that the user at a client can debug it.

        `frame` is the one that has called `breakpoint` or `set_trace`. If nobody has responded
        to an earlier breakpoint, the tasks that the client had submitted by then skip theirs.
        Outside a task, or in a process that a task has forked, an ordinary `pdb` opens instead.
        """
        task_id = output.task_id
        if self._say is None or task_id is None:
            import pdb  # forked processes and attached notebooks have their own stdin

            pdb.Pdb(nosigint=True).set_trace(frame)
        elif self._is_attended(task_id):
            # Last, because the debugger would stop in the next call.
            self._debugger(task_id)[0].set_trace(frame)

    def post_mortem(self, failed_id: str, theme: str) -> str:
        """Let the user at a client inspect the frames of a task that has failed earlier.

        Parameters
        ----------
        failed_id
            The failed task. "": the latest one whose frames are kept.
        theme
            The name of the colour theme of the user's IPython.

        Returns
        -------
        str
            Why there is nothing to debug, or "".
        """
        error, task_id = self.kept.find(failed_id), output.task_id
        if isinstance(error, str) or task_id is None:
            return str(error)
        debugger, talk = self._debugger(task_id)
        talk.is_open, talk.theme = True, theme
        self._show(error, debugger, talk)
        return ""

    def stop_at_error(self, error: BaseException) -> None:
        """Open the debugger on the error that is about to end the running task.

        This implements ``%pdb on`` for engines.
        """
        task_id = output.task_id
        if task_id is not None and self._is_attended(task_id):
            self._show(error, *self._debugger(task_id))

    def _show(self, error: BaseException, debugger: Any, talk: RemoteIO) -> None:  # noqa: ANN401 - a TaskDebugger
        if users_part(error.__traceback__) is None:
            return
        talk.write(f"{type(error).__name__}: {text_of(error)}\n")
        debugger.reset()
        debugger.interaction(None, error)

    def _debugger(self, task_id: TaskId) -> tuple[Any, RemoteIO]:
        """Return this thread's debugger for the running task, and its stream to the user.

        Both are created at the first stop and reused until the task ends. Each thread of the
        task has its own debugger, but all share one stream to the client.
        """
        from parallelz.engine.debugger.task_pdb import TaskDebugger  # IPython is slow to import

        assert self._say is not None
        if self._end_task not in main_module().after_task:
            main_module().after_task.append(self._end_task)
        talk = self._remote_io
        if talk is None or talk.task_id != task_id or talk.ending is not None:
            talk = self._remote_io = RemoteIO(task_id, self._say)
            self._debuggers.clear()
        thread_id = threading.get_ident()
        if thread_id not in self._debuggers:
            self._debuggers[thread_id] = TaskDebugger(
                stdin=talk, stdout=talk, wait_for_user=partial(self._wait_for_user, talk)
            )
        return self._debuggers[thread_id], talk

    def _end_task(self) -> None:
        if self._remote_io is None or self._remote_io.task_id != output.task_id:
            return  # another task, which ran while that one waited
        for debugger in self._debuggers.values():
            debugger.detach()
        self._debuggers.clear()
        self._remote_io.report_end()
        self._remote_io = None

    # -- while nobody is there --------------------------------------------------------------

    def _is_attended(self, task_id: TaskId) -> bool:
        passed_count = self._unattended.get(session_of(task_id), 0)
        return bool(self._wait_s) and number_of(task_id) >= passed_count

    def _wait_for_user(self, talk: RemoteIO, where: str) -> bool:
        """Wait for a user to attach to a stopped task; return False if nobody does in time.

        `where` names the function and line of the stop.
        """
        if not self._is_attended(talk.task_id):  # another thread has waited already
            return False
        began_s = time.monotonic()
        if talk.wait_for_user(where, self._wait_s):
            return True
        if talk.is_skipped:
            self._unattended.put(session_of(talk.task_id), sys.maxsize)
            return False
        # Otherwise each of a thousand tasks would wait.
        self._unattended.put(session_of(talk.task_id), talk.submitted_count or sys.maxsize)
        waited = span_text(time.monotonic() - began_s)
        sys.stderr.write(
            f"This task stopped in {where}, and went on after {waited}, because nobody opened"
            " its debugger. Tasks that were submitted before that no longer stop here.\n"
        )
        return False


debugging = Debugging()
"""The debuggers of this process."""
