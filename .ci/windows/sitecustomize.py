"""Hide the special folders of Linux on drive Z:, and what Wine lacks, from Python."""

import _winapi
import errno
import os
import re
import sys

_OF_LINUX = re.compile(r"[/\\](dev|proc|sys)\b")


def _hide(event: str, args: tuple[object, ...]) -> None:
    if event in ("open", "os.scandir", "os.listdir") and _OF_LINUX.match(str(args[0])):
        raise OSError(errno.ENOENT, os.strerror(errno.ENOENT), args[0])


sys.addaudithook(_hide)
vars(_winapi).pop("CopyFile2", None)  # it crashes Wine 8; `shutil` then copies by itself
