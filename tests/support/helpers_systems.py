"""What tests expect, or do, differently on each operating system."""

from __future__ import annotations

import os
import signal
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest

from parallelz.system.files import privacy

WINDOWS = sys.platform == "win32"

KILLED_STATUS = 15 if WINDOWS else -9
"""The `returncode` of a process that psutil has killed."""

KILLED = "exit code 15" if WINDOWS else "SIGKILL"
"""Occurs in messages about such a process."""

WAS_KILLED = f"ended with {KILLED}" if WINDOWS else "was killed by signal 9 (SIGKILL)"

CHMOD = "icacls" if WINDOWS else "chmod 600"
"""Occurs in the advice for a file that is not private."""

HOME = "USERPROFILE" if WINDOWS else "HOME"
"""The variable that names the home directory."""

QUOTE = '"' if WINDOWS else "'"
"""Surrounds words with spaces in commands that are shown."""

IS_ROOT = not WINDOWS and os.geteuid() == 0

OWN_TERMINAL: dict[str, Any] = (
    {"creationflags": subprocess.CREATE_NO_WINDOW} if WINDOWS else {"start_new_session": True}
)
"""Arguments of `Popen` for a process that `press_ctrl_c` is to reach."""

_CTRL_C = """
import ctypes, sys
api = ctypes.windll.kernel32
api.FreeConsole()
assert api.AttachConsole(int(sys.argv[1]))
api.SetConsoleCtrlHandler(None, True)
assert api.GenerateConsoleCtrlEvent(0, 0)
"""


def press_ctrl_c(process: subprocess.Popen[Any]) -> None:
    """Interrupt a process that has its `OWN_TERMINAL`."""
    if WINDOWS:
        subprocess.run([sys.executable, "-c", _CTRL_C, str(process.pid)], check=True)
    else:
        process.send_signal(signal.SIGINT)


def on_posix(*values: object, reason: str) -> object:
    """Mark one row for `pytest.mark.parametrize`."""
    return pytest.param(*values, marks=pytest.mark.posix(reason=reason))


def is_private(path: Path) -> bool:
    """Return whether only its owner may use a file or directory."""
    if WINDOWS:
        return not privacy.access_of(path).is_open
    return path.stat().st_mode & 0o777 == (0o700 if path.is_dir() else 0o600)


def open_to_everyone(path: Path, *, writable: bool) -> None:
    set_mode(path, 0o777 if writable else 0o755)


def set_mode(path: Path, mode: int) -> None:
    """Like `chmod`. On Windows, everyone gets the rights of the group and of others."""
    if not WINDOWS:
        path.chmod(mode)
        return
    import ctypes

    api, descriptor = ctypes.windll.advapi32, ctypes.c_void_p()
    owner = privacy.windows._user()
    text = f"D:P(A;;FA;;;{owner})"
    if mode & 0o077:
        text += f"(A;;{'FA' if mode & 0o022 else 'FR'};;;WD)"
    parse = api.ConvertStringSecurityDescriptorToSecurityDescriptorW
    assert parse(text, 1, ctypes.byref(descriptor), None)
    assert api.SetFileSecurityW(str(path), 4, descriptor)
