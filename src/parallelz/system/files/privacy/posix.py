"""File privacy on Linux and macOS, by means of owners and permission bits."""

from __future__ import annotations

import os
import stat
import sys
from pathlib import Path

from parallelz.system.files.privacy.access import Access

assert sys.platform != "win32"


def user_tag() -> str:
    """Return this user's id as a string, to keep users' files apart in shared folders."""
    return str(os.geteuid())


def access_of(file: Path | int, *, follows_links: bool = True) -> Access:
    """Return who may use a file or directory, given its path or descriptor."""
    status = os.stat(file, follow_symlinks=follows_links)
    is_ours = status.st_uid == os.geteuid()
    others = 0o007 if is_ours and _is_group_of_pod(status.st_gid) else 0o077
    return Access(
        is_ours=is_ours,
        is_administrators=status.st_uid == 0,
        is_open=bool(status.st_mode & others),
        others_may_write=bool(status.st_mode & others & 0o022),
        owner=f"uid {status.st_uid}",
        permissions=f"mode {stat.S_IMODE(status.st_mode):04o}",
    )


def _is_group_of_pod(gid: int) -> bool:
    """Return whether this process runs in a pod of Kubernetes, and belongs to the group.

    Each start of a pod with an ``fsGroup`` opens all files of its volumes to that group. They
    must still pass as private.
    """
    return "KUBERNETES_SERVICE_HOST" in os.environ and gid in (os.getegid(), *os.getgroups())


def make_directory(path: Path) -> None:
    """Create a directory that other users can neither read nor change.

    The permissions are set in the same call, so there is no moment in which others could get at
    the keys or pickles that it will hold. Raise OSError if it exists or its parent is missing.
    """
    path.mkdir(0o700)


def close_to_others(directory: Path) -> None:
    """Set the mode of an existing directory to 0700, so that only its owner can use it."""
    directory.chmod(0o700)


def forbid_writing(directory: Path) -> None:
    """Remove the write permission of the group and of others from a directory."""
    directory.chmod(directory.stat().st_mode & 0o7755)


def command_to_close(file: Path) -> str:
    """Return the shell command that makes a file private, in backticks for a message."""
    return f"`chmod 600 {file}`"


def command_to_protect(directory: Path) -> str:
    """Return the shell command that stops others from writing in a directory, in backticks."""
    return f"`chmod -R go-w {directory}`"
