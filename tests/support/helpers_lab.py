"""A JupyterLab in a browser without a window."""

from __future__ import annotations

import contextlib
import json
import os
import signal
import subprocess
import sys
import time
from collections.abc import Iterator, Sequence
from importlib.util import find_spec
from pathlib import Path

import helpers_browser
from helpers_browser import TIMEOUT_S, Page

END_TIMEOUT_S = 10

LAB_OPTIONS = (
    "--no-browser",
    "--allow-root",
    "--ServerApp.ip=127.0.0.1",
    "--ServerApp.port=0",
    "--IdentityProvider.token=",
    "--ServerApp.disable_check_xsrf=True",
    "--LabApp.expose_app_in_browser=True",
    "--LabApp.extension_manager=readonly",  # the other one asks PyPI
)

SETTINGS = {
    "apputils-extension/notification": {"fetchNews": "false", "checkForUpdates": False},
}


def obstacle() -> str:
    """Return why there can be no JupyterLab in a browser; "" if there can."""
    if find_spec("jupyterlab") is None:
        return "JupyterLab is not installed"
    return helpers_browser.obstacle()


@contextlib.contextmanager
def running_lab(directory: Path) -> Iterator[str]:
    """Start JupyterLab with the notebooks of a directory; yield its address."""
    runtime = directory / ".jupyter"
    for name, content in SETTINGS.items():
        path = runtime / "settings" / "@jupyterlab" / f"{name}.jupyterlab-settings"
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(json.dumps(content))
    environment = {
        **{name: value for name, value in os.environ.items() if name != "MPLBACKEND"},
        "JUPYTER_RUNTIME_DIR": str(runtime),
        "JUPYTER_CONFIG_DIR": str(runtime / "config"),
        "JUPYTER_DATA_DIR": str(runtime / "data"),
        "JUPYTERLAB_SETTINGS_DIR": str(runtime / "settings"),
        "JUPYTERLAB_WORKSPACES_DIR": str(runtime / "workspaces"),
    }
    argv = [sys.executable, "-m", "jupyterlab", *LAB_OPTIONS]
    with open(runtime / "log", "w") as log:
        server = subprocess.Popen(
            argv, cwd=directory, env=environment, stdout=log, stderr=log, start_new_session=True
        )
        try:
            give_up_s = time.monotonic() + TIMEOUT_S
            while not (told := "".join(map(Path.read_text, runtime.glob("jpserver-*.json")))):
                assert time.monotonic() < give_up_s, (runtime / "log").read_text()
                time.sleep(0.05)
            yield json.loads(told)["url"]
        finally:
            server.terminate()  # it ends the kernels, unless one is just starting
            with contextlib.suppress(subprocess.TimeoutExpired):
                server.wait(END_TIMEOUT_S)
            with contextlib.suppress(ProcessLookupError):
                os.killpg(server.pid, signal.SIGKILL)
            server.wait()
            print((runtime / "log").read_text())  # pytest shows it if the test has failed


class Lab:
    """A notebook in JupyterLab, whose cells are run one by one."""

    def __init__(self, page: Page) -> None:
        self.page = page
        page.ask("Emulation.setFocusEmulationEnabled", enabled=True)
        self._wait_for_kernel()

    def _wait_for_kernel(self) -> None:
        # JupyterLab's commands are for its current widget, which it may not have at first.
        # The status of the kernel may stay unknown until a cell has run.
        self.page.wait_for(
            "window.notebook = window.jupyterapp && [...jupyterapp.shell.widgets('main')]"
            ".find(w => w.sessionContext?.session?.kernel?.connectionStatus == 'connected')"
            ", Boolean(window.notebook)"
        )
        self.page.wait_for(
            "jupyterapp.shell.activateById(notebook.id)"
            ", jupyterapp.shell.currentWidget == notebook"
        )

    def do(self, command: str) -> None:
        """Run a command of JupyterLab, without waiting for its end."""
        self.page.run(f"void jupyterapp.commands.execute({command!r})")

    def use_dark(self) -> None:
        """Switch to the dark theme."""
        self.page.run(
            "jupyterapp.commands.execute('apputils:change-theme', {theme: 'JupyterLab Dark'})"
        )
        self.page.wait_for(
            "document.body.dataset.jpThemeLight == 'false'"
            " && !document.getElementById('jupyterlab-splash')"
        )

    def reload(self) -> None:
        """Load the page again. The kernel goes on."""
        self.page.run("window.jupyterapp = null")
        self.page.ask("Page.reload")
        self._wait_for_kernel()

    def run(self, number: int) -> None:
        """Run a cell, without waiting for its end."""
        self.page.run(f"notebook.content.activeCellIndex = {number}")
        self.do("notebook:run-cell")

    def output(self, number: int) -> str:
        """Return the text below a cell."""
        return str(
            self.page.run(f"notebook.content.widgets[{number}].outputArea.node.innerText")
        )

    def wait_for(self, number: int, *texts: str) -> None:
        """Wait until these texts are below a cell."""
        self.page.wait_for(
            f"{json.dumps(texts)}.every(text => notebook.content.widgets"
            f"[{number}].outputArea.node.innerText.replace(/\\s+/g, ' ').includes("
            "text.replace(/\\s+/g, ' ')))"
        )

    def wait_idle(self) -> None:
        """Wait until no cell is running."""
        self.page.wait_for(
            "notebook.content.widgets.every("
            "c => !c.prompt?.includes?.('*') && c.inputPrompt?.executionCount != '*')"
            " && notebook.sessionContext.session.kernel.status == 'idle'"
        )


def write_notebook(path: Path, cells: Sequence[str]) -> None:
    """Write a notebook with cells of code."""
    content = {
        "nbformat": 4,
        "nbformat_minor": 5,
        "metadata": {
            "kernelspec": {"name": "python3", "display_name": "Python 3", "language": "python"}
        },
        "cells": [
            {
                "id": f"cell-{number}",
                "cell_type": "code",
                "metadata": {},
                "outputs": [],
                "execution_count": None,
                "source": cell,
            }
            for number, cell in enumerate(cells)
        ],
    }
    path.write_text(json.dumps(content))
