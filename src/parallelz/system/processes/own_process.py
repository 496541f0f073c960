"""The priority, the user and the surroundings of this process."""

from __future__ import annotations

import contextlib
import os
import shlex
import sys
from collections.abc import Mapping
from pathlib import Path


def lower_priority(niceness: int) -> None:
    """Make this process yield to others on a busy host.

    On Windows the priority stays as it is, because a lower class gets hardly any time on busy
    cores.
    """
    if sys.platform != "win32":
        with contextlib.suppress(OSError):
            os.nice(niceness)
            # With Linux's autogroup, that counts only in a session, which has its own value.
            if sys.platform == "linux" and os.getsid(0) == os.getpid():
                Path("/proc/self/autogroup").write_bytes(b"%d" % niceness)


def restart_with(variables: Mapping[str, str]) -> None:
    """Replace this process with a new run of its command, with more environment variables.

    Windows cannot do that, so there the variables are only set for child processes.
    """
    if sys.platform == "win32":
        os.environ.update(variables)
    elif sys.executable:
        with contextlib.suppress(OSError):
            command = [sys.executable, *sys.orig_argv[1:]]
            os.execve(sys.executable, command, {**os.environ, **variables})


def user_name() -> str:
    """Return the name of this user in the system, because the environment may be wrong."""
    if sys.platform == "win32":
        return os.getlogin()
    else:
        import pwd

        try:
            return pwd.getpwuid(os.getuid()).pw_name
        except KeyError:  # in a container
            return str(os.getuid())


def has_desktop() -> bool:
    """Return whether a program that this process starts can open a window."""
    display = os.environ.get("DISPLAY") or os.environ.get("WAYLAND_DISPLAY")
    return sys.platform != "linux" or bool(display)


def quoted_for_user(word: str) -> str:
    """Quote an argument for the shells of this system, in a command that a message shows."""
    if sys.platform == "win32" and shlex.quote(word) != word:
        return f'"{word}"'  # cmd knows no single quotes
    return shlex.quote(word)
