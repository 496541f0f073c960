"""Connects the input and output of a task's debugger to the user at a client."""

from __future__ import annotations

import io
import threading
import time
from collections.abc import Callable
from queue import Empty, SimpleQueue
from typing import Literal

from parallelz.ids import TaskId
from parallelz.protocol.messages import DebuggerSaid, TellDebugger
from parallelz.safe_strings import clip, sendable_text
from parallelz.system.processes.own_signals import WAIT_MAX_S

TEXT_LENGTH_MAX = 1_000_000  # characters per prompt
PROMPT_TIMEOUT_S = 3600.0
"""If a prompt gets no answer for this long, the task continues."""

Say = Callable[[DebuggerSaid], object]
Saying = Literal["stopped", "prompt", "completions", "closed"]
SessionEnd = Literal["quit", "nobody", "interrupted"]
"""Why the user no longer answers."""


class RemoteIO(io.TextIOBase):
    """A text stream whose other end is the user: debuggers write to it and read from it.

    The thread that runs a debugger reads and writes. The I/O thread forwards the user's input,
    and signal handlers end the conversation.

    Attributes
    ----------
    is_open
        Whether a user is attached. `wait_for_user` changes that.
    ending
        Why it has ended. From then on, every read returns the end of the input, so that
        whatever reads here finishes.
    turn
        Held by the thread that talks, because several threads of a task may stop.
    complete
        Returns the fragment at the end of a line, and how that may continue.
    """

    def __init__(self, task_id: TaskId, say: Say) -> None:
        super().__init__()
        self.task_id = task_id
        self.is_open = False
        self.is_skipped = False  # the client has no prompt, and has told its user
        self.ending: SessionEnd | None = None
        self.turn = threading.RLock()
        self.theme = ""  # the colours that the user's IPython has
        self.submitted_count: int | None = None  # tasks of the client when it noticed the stop
        self.complete: Callable[[str], tuple[str, list[str]]] = lambda line: ("", [])
        self._say_message = say
        self._written: list[str] = []
        self._length = 0
        self.orders: SimpleQueue[TellDebugger | None] = SimpleQueue()  # the user's input
        self.is_command_interrupted = False  # the next interrupt is not for the whole task
        self._is_announced = False  # the client believes that the task has stopped

    def note_interrupt(self) -> None:
        """End the debugging session because the task is interrupted, and wake any reader.

        Reads then return the end of the input, so the task does not stay at the prompt. If the
        user has only interrupted one debugger command, the session goes on. A signal handler
        may call this.
        """
        if self.is_command_interrupted:
            self.is_command_interrupted = False
        else:
            self._end("interrupted")
            self.orders.put(None)  # another thread may be waiting

    # -- called by the debugger ------------------------------------------------------------

    def wait_for_user(self, where: str, timeout_s: float) -> bool:
        """Tell the client that a task has stopped; return whether a user attaches in time.

        `where` names the function and line of the stop.
        """
        self._is_announced = True
        self._say("stopped", where)
        until_s = time.monotonic() + timeout_s
        try:
            while not self.is_open:
                order = self._next_order(until_s)
                if order is None or order.what == "nobody":
                    break
                if order.what == "skip":
                    self.is_skipped = True
                    break
                if order.what == "seen" and order.text.isdecimal():
                    self.submitted_count = int(order.text)
                elif order.what == "open":
                    self.theme = order.text
                    self.is_open = True
        finally:
            if not self.is_open:
                self._say_closed()
        return self.is_open

    def leave(self) -> None:
        """Tell the client that the debugger has closed, and send its last output."""
        if self.is_open:
            self.is_open = False
            self._say_closed(self._take_written())

    def report_end(self) -> None:
        """Tell the client that the debugger is closed, if it still thinks the task is stopped.

        An interrupt may have prevented the usual message.
        """
        if self._is_announced:
            self._say_closed()

    def readline(self, size: int | None = -1, /) -> str:  # type: ignore[override]
        """Show the debugger's prompt at the client, and return the line that the user types.

        The prompt is all that was written since the last read. Requests for tab completion are
        answered while this waits. Return "" if the user ends the input or quits, if the task is
        interrupted, or if nobody answers for an hour. `size` is ignored.
        """
        if self.ending is not None:
            return ""
        self._say("prompt", self._take_written())
        until_s = time.monotonic() + PROMPT_TIMEOUT_S
        while True:
            try:
                order = self._next_order(until_s)
            except KeyboardInterrupt:
                if self.ending is None:
                    raise  # the user's, which came too late for the command
                return ""
            if order is None:
                self._end("nobody")
                return ""
            match order.what:
                case "line":
                    return f"{order.text}\n"
                case "end of input":
                    return ""
                case "complete":
                    fragment, texts = self.complete(order.text)
                    self._say("completions", "\n".join([fragment, *texts]))
                case "quit" | "nobody":
                    self._end(order.what)
                    return ""
                case _:
                    pass  # it arrived too late

    def write(self, text: str) -> int:
        """Buffer output of the debugger, which the client gets with the next prompt.

        Very long output is shortened, so that a loop that prints cannot fill the memory.
        """
        self._written.append(text)
        self._length += len(text)
        if self._length > 2 * TEXT_LENGTH_MAX:  # a loop that prints
            kept = self._take_written()
            self._written, self._length = [kept], len(kept)
        return len(text)

    def close(self) -> None:
        """Do nothing, so that the stream survives when ``exit()`` closes standard input."""

    def writable(self) -> bool:
        """Return True, because this stream stands in for stdout while a task is debugged."""
        return True

    def readable(self) -> bool:
        """Return True, because this stream stands in for stdin while a task is debugged."""
        return True

    # --------------------------------------------------------------------------------------

    def _end(self, ending: SessionEnd) -> None:
        self.ending = self.ending or ending

    def _next_order(self, until_s: float) -> TellDebugger | None:
        """Wait for the next debugger message from the user's client, such as a typed line.

        Return None if none arrives before the monotonic time `until_s`, or if the task is
        interrupted.
        """
        while True:
            left_s = max(until_s - time.monotonic(), 0.0)
            try:
                return self.orders.get(timeout=min(left_s, WAIT_MAX_S))
            except Empty:
                if left_s <= WAIT_MAX_S:
                    return None

    def _say_closed(self, text: str = "") -> None:
        self._say("closed", text)
        self._is_announced = False

    def _take_written(self) -> str:
        text = clip("".join(self._written), TEXT_LENGTH_MAX)
        self._written, self._length = [], 0
        return sendable_text(text)

    def _say(self, what: Saying, text: str) -> None:
        self._say_message(DebuggerSaid(self.task_id, what, text))
