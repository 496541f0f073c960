"""A real kernel of Jupyter, and what its cells show."""

from __future__ import annotations

import contextlib
import os
import signal
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import psutil
import pytest
from helpers_processes import survivors

TIMEOUT_S = 120


class Shown:
    """What a cell has shown: its text with any traceback, its displays, and its new widgets."""

    def __init__(self) -> None:
        self.text = ""
        self.displays: list[dict[str, Any]] = []
        self.widget_ids: list[str] = []

    def count(self, kind: str) -> int:
        """Return the number of displays that have this MIME type."""
        return sum(kind in each for each in self.displays)

    def take(self, message: dict[str, Any]) -> None:
        content = message["content"]
        self.text += content.get("text", "") + "\n".join(content.get("traceback", ()))
        if message["msg_type"] == "display_data":
            self.displays.append(content["data"])
        elif message["msg_type"] == "comm_open":
            self.widget_ids.append(content["comm_id"])


class Kernel:
    """A frontend that runs cells, and presses the stop button."""

    def __init__(self, manager: Any, client: Any) -> None:
        self.manager, self.client = manager, client

    @property
    def process(self) -> psutil.Process:
        return psutil.Process(self.manager.provisioner.pid)

    def run(self, cell: str, on_text: Callable[[str], object] = len) -> Shown:
        """Run a cell to its end. `on_text` gets each piece of text that it prints."""
        shown = Shown()

        def take(message: dict[str, Any]) -> None:
            shown.take(message)
            if message["msg_type"] == "stream":
                on_text(message["content"]["text"])

        self.client.execute_interactive(
            cell, output_hook=take, allow_stdin=True, stop_on_error=False, timeout=TIMEOUT_S
        )
        return shown

    def press_stop(self) -> None:
        """Interrupt the kernel's process group, as Jupyter does on POSIX."""
        os.killpg(self.process.pid, signal.SIGINT)

    def wait_for_text(self, text: str) -> None:
        """Wait until a cell that `client.execute` has started prints this."""
        shown = Shown()
        while text not in shown.text:
            shown.take(self.client.get_iopub_msg(timeout=TIMEOUT_S))


@contextlib.contextmanager
def running_kernel(directory: Path, first_cell: str) -> Iterator[Kernel]:
    """Start a kernel in a directory, and run a cell that must show nothing."""
    jupyter = pytest.importorskip("jupyter_client.manager")
    pytest.importorskip("ipykernel")
    # With pytest's variables, ipykernel would not capture its descriptors as it does for users.
    # Their full names must not stand here, or clients would warn whenever pytest changes them.
    variables = {
        name: value
        for name, value in os.environ.items()
        if not name.startswith(("PYTEST_", "MPLBACKEND"))
    }
    variables["IPYTHONDIR"] = str(directory / ".ipython")
    manager, client = jupyter.start_new_kernel(
        startup_timeout=TIMEOUT_S, cwd=directory, env=variables
    )
    kernel = Kernel(manager, client)
    try:
        assert kernel.run(first_cell).text == ""
        yield kernel
    finally:
        children = kernel.process.children(recursive=True) if manager.is_alive() else []
        client.stop_channels()
        manager.shutdown_kernel()
        assert survivors(children, TIMEOUT_S) == []
