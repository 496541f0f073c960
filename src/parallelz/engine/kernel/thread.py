"""The thread in which an engine answers notebooks and consoles."""

from __future__ import annotations

import asyncio
import contextlib
import json
import logging
import secrets
import shutil
import threading
from pathlib import Path

from jupyter_client.session import Session

from parallelz.engine.engine import Engine
from parallelz.engine.kernel.kernel import EngineKernel
from parallelz.transport.kernel_sockets import KernelSockets
from parallelz.transport.security import write_private

logger = logging.getLogger(__name__)

START_TIMEOUT_S = 30.0
END_TIMEOUT_S = 2.0


class AttachedKernel:
    """A kernel of Jupyter, from its connection file to its end.

    Parameters
    ----------
    prefix
        How the paths of its files begin, in a directory that only this user can enter.
    own_directory
        A directory to remove at the end.
    """

    def __init__(self, engine: Engine, prefix: Path, own_directory: Path | None) -> None:
        self.connection_file = prefix.with_suffix(".json")
        self._engine = engine
        self._prefix = prefix
        self._own_directory = own_directory
        self._has_started = threading.Event()
        self._error: BaseException | None = None
        self._loop: asyncio.AbstractEventLoop | None = None
        self._over = asyncio.Event()
        self._thread = threading.Thread(target=self._run, name="engine-kernel", daemon=True)

    def start(self) -> None:
        """Start the thread, and wait until frontends can connect."""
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
        """Whether frontends can connect."""
        return self._thread.is_alive() and not self._over.is_set()

    def close(self) -> None:
        """Detach all frontends, and remove the files."""
        if self._loop is not None:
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
            if self._own_directory is not None:
                shutil.rmtree(self._own_directory, ignore_errors=True)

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
