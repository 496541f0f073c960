"""Chromium without a window, for tests of pages.

It is driven by its own protocol through a pipe, so the tests need no other package.
"""

from __future__ import annotations

import base64
import contextlib
import json
import os
import select
import shutil
import subprocess
import sys
import time
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any

TIMEOUT_S = 150  # JupyterLab needs some time on a busy machine

CHROMIUM = ("chromium", "chromium-browser", "google-chrome")

CHROMIUM_OPTIONS = (
    "--headless",
    "--disable-gpu",
    "--disable-dev-shm-usage",
    "--disable-quic",
    "--disable-background-networking",
    "--disable-component-update",
    "--disable-sync",
    "--no-first-run",
    "--hide-scrollbars",
    "--remote-debugging-pipe",
)

# Chromium reads commands from descriptor 3 and answers on 4, which may be in use here.
_WITH_PIPES = """
import os, sys
pipes = [os.dup(os.dup(os.dup(int(fd)))) for fd in sys.argv[1:3]]
os.dup2(pipes[0], 3), os.dup2(pipes[1], 4)
os.execvp(sys.argv[3], sys.argv[3:])
"""

_KEYS = {"Enter": 13, "ArrowLeft": 37, "ArrowUp": 38, "ArrowRight": 39, "ArrowDown": 40}


def obstacle() -> str:
    """Return why there can be no browser; "" if there can."""
    return "" if _chromium() else "Chromium is not installed"


def _chromium() -> str | None:
    return next(filter(None, map(shutil.which, CHROMIUM)), None)


class PageLeft(AssertionError):
    """The browser went to another page before it had answered."""


class Page:
    """A page of the browser, which obeys through Chromium's DevTools protocol.

    Parameters
    ----------
    commands, answers
        Descriptors of the pipes.
    """

    def __init__(self, commands: int, answers: int) -> None:
        self._commands, self._answers = commands, answers
        self._received = b""
        self._number = 0
        self._session: dict[str, str] = {}
        self._events: list[dict[str, Any]] = []
        (tab,) = (
            each
            for each in self.ask("Target.getTargets")["targetInfos"]
            if each["type"] == "page"
        )
        self._attach(tab["targetId"])

    def renew(self) -> None:
        """Replace the tab by an empty one, which has none of its settings and problems."""
        old, self._session = self._tab, {}
        self._attach(self.ask("Target.createTarget", url="about:blank")["targetId"])
        self.ask("Target.closeTarget", targetId=old)
        self.ask("Page.bringToFront")
        self._events.clear()

    def _attach(self, tab: str) -> None:
        self._tab = tab
        attached = self.ask("Target.attachToTarget", targetId=tab, flatten=True)
        self._session = {"sessionId": attached["sessionId"]}
        for domain in ("Page", "Runtime", "Log"):
            self.ask(f"{domain}.enable")

    def ask(self, method: str, **parameters: object) -> dict[str, Any]:
        """Send a command; return its answer."""
        self._number += 1
        command = {"id": self._number, "method": method, "params": parameters}
        os.write(self._commands, json.dumps(command | self._session).encode() + b"\0")
        give_up_s = time.monotonic() + TIMEOUT_S
        while (answer := self._receive(give_up_s)).get("id") != self._number:
            self._events.append(answer)
        if "navigated" in answer.get("error", {}).get("message", ""):
            raise PageLeft(method)
        assert "error" not in answer, answer["error"]
        return dict(answer["result"])

    def _receive(self, give_up_s: float) -> dict[str, Any]:
        while b"\0" not in self._received:
            left_s = max(give_up_s - time.monotonic(), 0.0)
            assert select.select([self._answers], [], [], left_s)[0], "the browser is silent"
            data = os.read(self._answers, 1 << 20)
            assert data, "the browser has ended"
            self._received += data
        message, _, self._received = self._received.partition(b"\0")
        return dict(json.loads(message))

    def go(self, url: str) -> None:
        """Go to another address."""
        self.ask("Page.navigate", url=url)

    def run(self, code: str) -> Any:
        """Return the value of a JavaScript expression, also if it is a promise."""
        answer = self.ask(
            "Runtime.evaluate", expression=code, awaitPromise=True, returnByValue=True
        )
        assert "exceptionDetails" not in answer, answer["exceptionDetails"]
        return answer["result"].get("value")

    def wait_for(self, code: str) -> Any:
        """Wait until a JavaScript expression is true; return its value."""
        give_up_s = time.monotonic() + TIMEOUT_S
        while True:
            with contextlib.suppress(PageLeft):
                if value := self.run(code):
                    return value
            assert time.monotonic() < give_up_s, f"{code}:\n{self.problems()}\n{self.text()}"
            time.sleep(0.05)

    def text(self) -> str:
        """Return what the page says."""
        return str(self.run("document.body?.innerText"))

    def wait_for_text(self, text: str) -> None:
        """Wait until the page says this."""
        self.wait_for(f"document.body?.innerText.includes({json.dumps(text)})")

    def click(self, selector: str) -> None:
        """Click on an element, wherever it has moved meanwhile."""
        element = f"document.querySelector({selector!r})"
        self.wait_for(f"{element} && ({element}.click(), true)")

    def click_at(self, x: float, y: float) -> None:
        """Click on a point with the mouse."""
        for kind in ("mousePressed", "mouseReleased"):
            self.ask(
                "Input.dispatchMouseEvent", type=kind, x=x, y=y, button="left", clickCount=1
            )

    def press(self, key: str) -> None:
        """Press a key, such as ``"n"`` or ``"Enter"``."""
        text = {"Enter": "\r"}.get(key, key if len(key) == 1 else "")
        what = {"key": key, "windowsVirtualKeyCode": _KEYS.get(key) or ord(key.upper())}
        self.ask("Input.dispatchKeyEvent", type="keyDown", text=text, **what)
        self.ask("Input.dispatchKeyEvent", type="keyUp", **what)

    def save_files_in(self, directory: Path) -> None:
        """Save downloads there, without a question."""
        self.ask("Browser.setDownloadBehavior", behavior="allow", downloadPath=str(directory))

    def resize(self, width: int, height: int) -> None:
        """Give the page exactly this size."""
        size = {"width": width, "height": height, "deviceScaleFactor": 1, "mobile": False}
        self.ask("Emulation.setDeviceMetricsOverride", **size)

    def picture(self) -> bytes:
        """Return what the page shows, as PNG."""
        self.run("new Promise(go => requestAnimationFrame(() => requestAnimationFrame(go)))")
        return base64.b64decode(self.ask("Page.captureScreenshot")["data"])

    def use_dark(self) -> None:
        """Behave as on a system with dark colours."""
        feature = {"name": "prefers-color-scheme", "value": "dark"}
        self.ask("Emulation.setEmulatedMedia", features=[feature])

    def keep_picture(self, name: str) -> None:
        """Write a PNG file to the directory PARALLELZ_PICTURES, if that variable is set."""
        if directory := os.environ.get("PARALLELZ_PICTURES"):
            (Path(directory) / f"{name}.png").write_bytes(self.picture())

    def problems(self) -> list[str]:
        """Return new errors in the browser's console, also those of the page's own rules."""
        found = []
        events, self._events = self._events, []
        for event in events:
            match event:
                case {"method": "Runtime.exceptionThrown", "params": details}:
                    found.append(json.dumps(details)[:1000])
                case {"method": "Log.entryAdded", "params": {"entry": {"level": "error"} as e}}:
                    found.append(str(e["text"]))
                case {"method": "Runtime.consoleAPICalled", "params": {"type": "error"} as e}:
                    found.append(json.dumps(e["args"])[:1000])
        return found


@contextlib.contextmanager
def opened_page(
    url: str, directory: Path, *, size: str = "1280,860", prefix: Sequence[str] = ()
) -> Iterator[Page]:
    """Open a page in a new browser, which keeps its files in this directory.

    `prefix` is a command that runs the browser, such as on another host.
    """
    program = _chromium()
    assert program is not None
    options = [*CHROMIUM_OPTIONS, f"--user-data-dir={directory}", f"--window-size={size}"]
    if os.getuid() == 0:
        options.append("--no-sandbox")  # Chromium refuses to start as root otherwise
    reader, commands = os.pipe()
    answers, writer = os.pipe()
    process = subprocess.Popen(
        [
            sys.executable,
            "-c",
            _WITH_PIPES,
            str(reader),
            str(writer),
            *prefix,
            program,
            *options,
        ],
        pass_fds=[reader, writer],
        stderr=subprocess.DEVNULL,
    )
    os.close(reader)
    os.close(writer)
    try:
        page = Page(commands, answers)
        page.go(url)
        yield page
    finally:
        os.close(commands)  # this ends the browser
        try:
            process.wait(TIMEOUT_S)
        finally:
            process.kill()
            process.wait()
            os.close(answers)
