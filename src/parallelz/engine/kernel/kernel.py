"""Speaks Jupyter's protocol for an engine in a thread, and runs cells in the main thread."""

from __future__ import annotations

import asyncio
import builtins
import contextlib
import getpass
import json
import logging
import platform
import secrets
import shutil
import tempfile
import threading
import time
from collections.abc import Callable, Collection, Iterator
from functools import partial
from importlib.metadata import version
from pathlib import Path
from typing import Any

from ipykernel._version import kernel_protocol_version
from ipykernel.jsonutil import json_clean
from ipykernel.kernelbase import Kernel
from IPython.core.completer import provisionalcompleter, rectify_completions
from IPython.utils.tokenutil import token_at_cursor
from jupyter_client.session import Session

from parallelz.engine.engine import Engine
from parallelz.engine.tasks.runner import MainThreadCall
from parallelz.serialize.exceptions import describe
from parallelz.transport.kernel_sockets import KernelSockets
from parallelz.transport.security import write_private
from parallelz.worker.hints import add_hint
from parallelz.worker.namespace import current_shell
from parallelz.worker.output.capture import output
from parallelz.worker.output.cell_output import CellOutput
from parallelz.worker.user_frames import files_to_skip

logger = logging.getLogger(__name__)

START_TIMEOUT_S = 30.0
END_TIMEOUT_S = 2.0
OUTPUT_PERIOD_S = 0.05
BUSY_NOTICE_S = 1.0
BUSY_TIMEOUT_S = 0.5
"""A busy engine completes and explains no names, so that the frontend does not wait."""
ANSWER_TIMEOUT_S = 10.0
"""Once it has begun; the first answer imports much."""

Reply = dict[str, Any]
"""The content of a reply in Jupyter's protocol."""


class EngineKernel(Kernel):  # type: ignore[misc]
    """A Jupyter kernel through which a notebook or console runs code inside an engine.

    The kernel answers requests in the event loop of its own thread, but cells run in the
    engine's main thread, between its tasks.
    """

    implementation = "parallelz"
    implementation_version = version("parallelz")
    banner = "This is an engine of parallelz. Your cells run between its tasks.\n"
    language_info = {  # noqa: RUF012 - as in the base class
        "name": "python",
        "version": platform.python_version(),
        "mimetype": "text/x-python",
        "codemirror_mode": {"name": "ipython", "version": 3},
        "pygments_lexer": "ipython3",
        "nbconvert_exporter": "python",
        "file_extension": ".py",
    }

    def serve(self, engine: Engine, on_shutdown: Callable[[], object]) -> None:
        """Start answering Jupyter frontends; call `on_shutdown` if one asks to shut down."""
        self._engine = engine
        self._on_shutdown = on_shutdown
        self._cell: MainThreadCall[Reply] | None = None
        self.start()

    @property
    def kernel_info(self) -> Reply:
        """The kernel's language, version and banner, which a Jupyter frontend asks for first.

        This overrides the property of the base class, which would import a debugger.
        """
        return {
            "protocol_version": kernel_protocol_version,
            "implementation": self.implementation,
            "implementation_version": self.implementation_version,
            "language_info": self.language_info,
            "banner": self.banner,
            "help_links": [],
            "supported_features": [],
        }

    # The base class would change the handlers of signals, which belong to the engine.
    def pre_handler_hook(self) -> None:
        """Do nothing before a request, because the base class would change signal handlers."""

    def post_handler_hook(self) -> None:
        """Do nothing after a request, because the base class would change signal handlers."""

    async def do_execute(
        self,
        code: str,
        silent: bool,  # noqa: FBT001 - the signature of the base class
        store_history: bool = True,  # noqa: FBT001, FBT002
        user_expressions: dict[str, str] | None = None,
        allow_stdin: bool = False,  # noqa: FBT001, FBT002
        **_: object,
    ) -> Reply:
        """Run a cell of an attached notebook on the engine, and return Jupyter's reply."""
        self._allow_stdin = allow_stdin
        shown = CellOutput()
        self._cell = cell = MainThreadCall(
            partial(
                _run_cell,
                code,
                shown,
                silent=silent,
                expressions=user_expressions or {},
                ask=self.raw_input if allow_stdin else None,
            )
        )
        self._engine.call_in_main_thread(cell)
        reply = asyncio.wrap_future(cell.future)
        notice_s = time.monotonic() + BUSY_NOTICE_S
        while not reply.done():
            await asyncio.wait([reply], timeout=OUTPUT_PERIOD_S)
            if time.monotonic() > notice_s and not (cell.future.running() or reply.done()):
                notice_s = float("inf")
                shown.write("stderr", "The engine is running a task; this cell comes next.\n")
            self._send(shown)
        self._send(shown)  # a short cell may end before the first poll
        self._cell = None
        error = KeyboardInterrupt() if reply.cancelled() else reply.exception()
        if error is None:
            content = reply.result()
        else:
            failure = _failure_of(error)
            shown.add("error", failure)
            self._send(shown)
            content = {"status": "error", "execution_count": self.execution_count, **failure}
        request = self.get_parent("shell")["content"]
        if content["status"] == "error" and not silent and request.get("stop_on_error", True):
            await self._abort_waiting()
        return content

    async def _abort_waiting(self) -> None:
        """Abort the notebook cells that are queued behind one that has just failed.

        This way "Run All" stops at the first error. A cell that the frontend sends after it has
        got the error's reply still runs.
        """
        self._aborting = True

        async def go_on() -> None:
            async with self._main_asyncio_lock:  # requests get it in the order of arrival
                self._aborting = False

        self._going_on = asyncio.create_task(go_on())
        await asyncio.sleep(0)  # until it has its place in the line

    def _abort_queues(self, subshell_id: str | None = None) -> None:
        """Do nothing: the base class would also abort cells that are sent a moment later."""

    def _send(self, shown: CellOutput) -> None:
        for kind, content in shown.take():
            self.send_response(self.iopub_socket, kind, json_clean(content), channel="shell")

    def _send_interrupt_children(self) -> None:
        """Interrupt or cancel the current cell, when the user interrupts the Jupyter kernel.

        The base class would signal the whole process, which could hit a task of the cluster.
        """
        if self._cell is not None:
            self._engine.interrupt_call(self._cell)

    async def do_complete(self, code: str, cursor_pos: int) -> Reply:
        """Answer a frontend's request for tab completion, from the engine's variables."""
        nothing = {"matches": [], "cursor_start": cursor_pos, "cursor_end": cursor_pos}
        usual: Reply = {"status": "ok", "metadata": {}, **nothing}
        return await self._answer(partial(_complete, code, cursor_pos), usual)

    async def do_inspect(
        self,
        code: str,
        cursor_pos: int,
        detail_level: int = 0,
        omit_sections: Collection[str] = (),
    ) -> Reply:
        """Answer a frontend's request for help on the name at the cursor (Shift-Tab)."""
        usual: Reply = {"status": "ok", "found": False, "data": {}, "metadata": {}}
        ask = partial(_inspect, code, cursor_pos, detail_level, omit_sections)
        return await self._answer(ask, usual)

    async def _answer(self, function: Callable[[], Reply], usual: Reply) -> Reply:
        """Compute a reply for a Jupyter frontend by calling `function` in the main thread.

        Return the empty reply `usual` instead if that thread is busy with a task, or if
        `function` fails or takes too long.
        """
        call = MainThreadCall(function)
        self._engine.call_in_main_thread(call)
        answer = asyncio.wrap_future(call.future)
        await asyncio.wait([answer], timeout=BUSY_TIMEOUT_S)
        if call.future.cancel():
            return usual
        await asyncio.wait([answer], timeout=ANSWER_TIMEOUT_S)
        if not answer.done():
            self._engine.interrupt_call(call)
            return usual
        if error := answer.exception():
            self.log.warning("! a frontend gets no help about a name", exc_info=error)
            return usual
        return answer.result()

    async def do_is_complete(self, code: str) -> dict[str, Any]:
        """Return whether a console should run the code or ask for another line."""
        manager = current_shell().input_transformer_manager
        status, indent = manager.check_complete(code)
        return {"status": status, "indent": " " * (indent or 0)}

    async def shutdown_request(self, stream: object, ident: object, parent: object) -> None:
        """Detach the frontends. The engine keeps working for its cluster."""
        content = {"status": "ok", "restart": False}
        self.session.send(stream, "shutdown_reply", content, parent, ident=ident)
        self._on_shutdown()


class AttachedKernel:
    """Runs a Jupyter kernel in a thread of an engine, so that notebooks can attach to it.

    It owns the thread, the sockets and `connection_file`, which the user passes to
    ``jupyter console --existing``. Creating it waits until frontends can connect.
    """

    def __init__(self, engine: Engine) -> None:
        self._engine = engine
        directory = engine.runtime_dir or Path(tempfile.mkdtemp(prefix="parallelz-kernel-"))
        # A new name, because the files of an earlier kernel may be about to be removed.
        self._prefix = directory / f"kernel-{secrets.token_hex(4)}"
        self.connection_file = self._prefix.with_suffix(".json")
        self._has_started = threading.Event()
        self._error: BaseException | None = None
        self._over = asyncio.Event()
        self._thread = threading.Thread(target=self._run, name="engine-kernel", daemon=True)
        self._thread.start()
        if not self._has_started.wait(START_TIMEOUT_S):
            raise TimeoutError(
                f"the kernel did not start within {START_TIMEOUT_S:g} s; the host of the engine"
                " may be overloaded, so try again later"
            )
        if self._error is not None:
            raise self._error

    @property
    def is_open(self) -> bool:
        """Whether the kernel is still running, so that Jupyter frontends can connect to it."""
        return self._thread.is_alive() and not self._over.is_set()

    def close(self) -> None:
        """Stop the Jupyter kernel's thread, which disconnects all notebooks and consoles."""
        with contextlib.suppress(RuntimeError):  # the loop has ended already
            self._loop.call_soon_threadsafe(self._over.set)
        self._thread.join(END_TIMEOUT_S)

    def _run(self) -> None:
        try:
            asyncio.run(self._serve())
        except Exception as error:
            self._error = error
            logger.exception("! the kernel for notebooks and consoles has failed")
        finally:
            self._has_started.set()
            for path in self._prefix.parent.glob(f"{self._prefix.name}[-.]*"):
                path.unlink(missing_ok=True)
            if self._engine.runtime_dir is None:
                shutil.rmtree(self._prefix.parent, ignore_errors=True)

    async def _serve(self) -> None:
        self._loop = asyncio.get_running_loop()
        sockets = KernelSockets(str(self._prefix))
        try:
            key = secrets.token_hex(32)
            kernel = EngineKernel(
                session=Session(key=key.encode()),
                shell_stream=sockets.stream("shell"),
                control_stream=sockets.stream("control"),
                iopub_socket=sockets.iopub,
                stdin_socket=sockets.stdin,
                log=logger,
            )
            sockets.echo_heartbeats()
            kernel.serve(self._engine, self._over.set)
            content = json.dumps(sockets.connection_info(key), indent=1)
            write_private(self.connection_file, content.encode())
            self._has_started.set()
            await self._over.wait()
        finally:
            sockets.close()


# -- requests, which run in the engine's main thread ----------------------------------------


def _run_cell(
    code: str,
    shown: CellOutput,
    *,
    silent: bool,
    expressions: dict[str, str],
    ask: Callable[..., str] | None,
) -> Reply:
    """Run the code of a notebook cell in the engine's namespace; return Jupyter's reply.

    Call this in the main thread, between tasks. An error of the cell is not raised, but shown
    and reported in the reply.

    Parameters
    ----------
    shown
        Collects the output, which the kernel's thread sends to the frontend.
    expressions
        To evaluate after the cell, by name.
    ask
        Replaces `input` and `getpass`. None: the frontend cannot ask its user.
    """
    shell = current_shell()
    reply: Reply = {"status": "ok", "execution_count": shell.execution_count, "payload": []}
    with output.diverted(shown), _asking(ask):
        try:
            shell.run(code, silent=silent)
            reply["user_expressions"] = shell.user_expressions(expressions)
        except BaseException as error:  # noqa: BLE001 - the user's code may raise SystemExit
            failure = _failure_of(error)
            shown.add("error", failure)
            reply |= {"status": "error", **failure}
        finally:
            result, output.execute_result = output.execute_result, None
            if result is not None:
                shown.add("execute_result", result)
    return reply


def _failure_of(error: BaseException) -> Reply:
    """Return the name, message and traceback of a cell's error, as Jupyter displays them."""
    add_hint(error)
    info, _ = describe(error, files_to_skip())
    lines = info.traceback.splitlines()
    return {"ename": info.ename, "evalue": info.evalue, "traceback": lines}


@contextlib.contextmanager
def _asking(ask: Callable[..., str] | None) -> Iterator[None]:
    before = builtins.input, getpass.getpass
    if ask is not None:
        builtins.input = getpass.getpass = ask
    try:
        yield
    finally:
        builtins.input, getpass.getpass = before


def _complete(code: str, cursor_pos: int) -> Reply:
    """Return the tab completions at the cursor in `code`, as a reply to a Jupyter frontend.

    Call this in the main thread, because it reads the engine's variables.
    """
    with provisionalcompleter():
        found = list(current_shell().Completer.completions(code, cursor_pos))
        found = list(rectify_completions(code, found))
    return {
        "status": "ok",
        "matches": [each.text for each in found],
        "cursor_start": found[0].start if found else cursor_pos,
        "cursor_end": found[0].end if found else cursor_pos,
        "metadata": {},
    }


def _inspect(code: str, cursor_pos: int, detail: int, omitted: Collection[str]) -> Reply:
    """Return the documentation of the name at the cursor, as a reply to a Jupyter frontend.

    A `detail` of 1 adds the source, and `omitted` names sections to leave out.
    """
    name = token_at_cursor(code, cursor_pos)
    try:
        data = current_shell().object_inspect_mime(
            name, detail_level=detail, omit_sections=omitted
        )
    except KeyError:
        data = {}
    return {"status": "ok", "found": bool(data), "data": data, "metadata": {}}
