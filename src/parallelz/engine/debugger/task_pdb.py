"""IPython's debugger, for a user at a client. Imported only when a task is debugged."""

from __future__ import annotations

import contextlib
import sys
import traceback
from collections.abc import Callable
from types import FrameType, TracebackType
from typing import Any

from IPython.core.completer import IPCompleter
from IPython.core.debugger import Pdb

from parallelz.engine.debugger.remote_io import RemoteIO
from parallelz.ipython_shell import running_shell
from parallelz.worker.namespace import current_shell
from parallelz.worker.user_frames import is_below_task, is_ours

Stack = list[tuple[FrameType, int]]


class TaskDebugger(Pdb):
    """The debugger for a task: it shows the user's frames, and hides those of the engine.

    Parameters
    ----------
    stdin, stdout
        The conversation with the user. (`Pdb` creates further debuggers with these arguments.)
    wait_for_user
        Called with the location where the task has stopped, if no user is attached; returns
        whether one has attached.
    """

    def __init__(
        self,
        completekey: str | None = None,
        stdin: RemoteIO | None = None,
        stdout: RemoteIO | None = None,
        *,
        wait_for_user: Callable[[str], bool] = lambda where: False,
        **options: Any,  # noqa: ANN401 - those of IPython
    ) -> None:
        assert stdout is not None
        if running_shell() is None:  # a fork of IPython has inherited one
            current_shell()  # otherwise IPython creates one for a terminal
        # SIGINT has a handler of the engine.
        super().__init__(
            completekey=completekey, stdin=stdin, stdout=stdout, nosigint=True, **options
        )
        self.use_rawinput = False
        self._remote_io = stdout
        self._wait_for_user = wait_for_user

    def interaction(self, frame: FrameType | None, tb_or_exc: Any) -> None:  # noqa: ANN401
        """Run the debugger's prompt for the user at the client, when the task has stopped.

        If no user is attached, wait for one first, and let the task continue if nobody comes.
        Threads of the task take turns. `tb_or_exc` is the error of a post-mortem. Raise
        KeyboardInterrupt if the task is interrupted meanwhile.
        """
        with self._remote_io.turn:
            if self._remote_io.is_open or self._wait_for_user(_place_of(frame, tb_or_exc)):
                self._interact(frame, tb_or_exc)
            else:
                self.set_continue()

    def _interact(self, frame: FrameType | None, tb_or_exc: Any) -> None:  # noqa: ANN401
        talk = self._remote_io
        self._use_theme(talk.theme)
        talk.complete = self._completions
        if isinstance(tb_or_exc, BaseException) and not hasattr(self, "do_exceptions"):
            tb_or_exc = tb_or_exc.__traceback__  # older debuggers take no exception
        before = sys.stdin
        try:
            sys.stdin = talk
            with contextlib.redirect_stdout(talk), contextlib.redirect_stderr(talk):
                super().interaction(frame, tb_or_exc)  # type: ignore[no-untyped-call]
        finally:
            sys.stdin = before
        if talk.ending == "interrupted":
            self.set_continue()
            raise KeyboardInterrupt
        if talk.ending == "nobody":
            self.set_continue()
            sys.stderr.write("This task went on, because nobody answered its debugger.\n")

    def _use_theme(self, name: str) -> None:
        if name:
            # The user's IPython may be newer than this one, or older.
            with contextlib.suppress(Exception):
                self.set_theme_name(name.lower())  # type: ignore[no-untyped-call]

    def set_continue(self) -> None:
        """Let the stopped task run on, as the debugger's ``continue`` command does."""
        super().set_continue()
        self._remote_io.leave()

    def set_quit(self) -> None:
        """End the task, or the post-mortem of a failed one, for the ``quit`` command."""
        super().set_quit()
        self._remote_io.leave()

    def detach(self) -> None:
        """Remove all breakpoints and close the debugger, when the debugged task has ended.

        Otherwise later tasks on this engine would stop at the breakpoints that the user has
        set.
        """
        self.clear_all_breaks()
        self.set_continue()

    def stop_here(self, frame: FrameType) -> bool:
        """Return whether stepping should stop in a frame; never in the code of parallelz."""
        if is_ours(frame):
            if is_below_task(frame):
                self.set_continue()  # the task has returned
            return False
        return bool(super().stop_here(frame))  # type: ignore[no-untyped-call]

    def get_stack(self, f: FrameType | None, t: TracebackType | None) -> tuple[Stack, int]:
        """Return the stack from the task's function on, and the index of the current frame."""
        stack, index = super().get_stack(f, t)  # type: ignore[no-untyped-call]
        users = (number for number, (frame, _) in enumerate(stack) if not is_ours(frame))
        first = next(users, 0)
        return stack[first:], max(index - first, 0)

    def do_interact(self, arg: str) -> None:
        """Start an interactive interpreter with the names of the frame; Ctrl-D ends it.

        Use it to run several statements on the variables of the stopped task. ``exit()`` also
        returns to the debugger, and does not end the task.
        """
        with contextlib.suppress(SystemExit):  # exit() ends only the interpreter
            super().do_interact(arg)

    def _completions(self, line: str) -> tuple[str, list[str]]:
        frame = self.curframe
        if frame is None:
            return "", []
        completer = IPCompleter(  # type: ignore[no-untyped-call]
            shell=self.shell,
            namespace=frame.f_locals,
            global_namespace=frame.f_globals,
            parent=self.shell,
        )
        fragment, texts = completer.complete(line_buffer=line, cursor_pos=len(line))
        if line.isidentifier():
            fragment = line  # IPython reports none if it has found nothing
            names = (name[3:] for name in self.get_names() if name.startswith("do_"))
            texts = [*sorted(name for name in names if name.startswith(line)), *texts]
        return str(fragment), list(dict.fromkeys(map(str, texts)))


def _place_of(frame: FrameType | None, error: BaseException | TracebackType | None) -> str:
    """Return a text that tells the user where a task has stopped in the debugger."""
    line, reason = 0 if frame is None else frame.f_lineno, ""
    if isinstance(error, BaseException) and error.__traceback__ is not None:
        *_, (frame, line) = traceback.walk_tb(error.__traceback__)
        reason = f"{type(error).__name__} in "
    if frame is None:
        return ""
    return f"{reason}{frame.f_code.co_name}, {frame.f_code.co_filename}:{line}"
