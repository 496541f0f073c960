"""Lets subprocesses of tasks append to a descriptor that the program has opened.

An example is ``subprocess.run(command, stdout=fd)``, with an `fd` from `tempfile.mkstemp`. Each
worker normally has its own position in such a file, because tasks may read it. Subprocesses
would then overwrite each other's output. So when a task passes the descriptor as `stdout` or
`stderr`, the worker goes back to the position that it shares with the others.
"""

from __future__ import annotations

import os
import subprocess
from collections.abc import Callable, Iterable
from functools import wraps

from parallelz.system.unsharing.descriptors import OpenDescriptor, damage_text


def _may_be_log(file: OpenDescriptor) -> bool:
    is_at_end = file.position == file.status.st_size
    return is_at_end and file.is_readable and file.is_writable and not file.always_appends


def share_with_programs(files: Iterable[OpenDescriptor], warn: Callable[[str], object]) -> None:
    """Make subprocesses that get one of these files as stdout or stderr append to it.

    Call this in a new worker, before it opens the files again with a position of its own.
    """
    # Unlike most libraries, Python opens descriptors that are not inheritable.
    logs = (each for each in files if _may_be_log(each) and not os.get_inheritable(each.fd))
    shared = {each.fd: (each, os.dup(each.fd)) for each in logs}
    start: Callable[..., None] = subprocess.Popen.__init__

    @wraps(start)
    def start_with_shared(*args: object, **options: object) -> None:
        for fd in (options.get("stdout"), options.get("stderr")):
            if isinstance(fd, int) and fd in shared and shared[fd][0].is_open():
                file, original = shared.pop(fd)
                if os.lseek(fd, 0, os.SEEK_CUR) == file.position:
                    file.replace_with(original)
                else:
                    warn(damage_text(file.path))
        start(*args, **options)

    if shared:
        subprocess.Popen.__init__ = start_with_shared  # type: ignore[method-assign]


def was_appended(file: OpenDescriptor) -> bool:
    """Return whether subprocesses have only appended to a file, which needs no warning.

    Call this in the program.
    """
    size = os.fstat(file.fd).st_size
    return _may_be_log(file) and file.position < size == os.lseek(file.fd, 0, os.SEEK_CUR)
