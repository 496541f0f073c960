"""The keys and the name that identify a profile in a shared database."""

from __future__ import annotations

import contextlib
import logging
import os
import re
import secrets
import socket
from pathlib import Path

from parallelz import settings
from parallelz.errors import ConnectionFileError
from parallelz.store.interface import StoreError
from parallelz.system.files.privacy import make_private_dir
from parallelz.system.files.text_files import NOT_UTF8
from parallelz.transport.security import read_private, write_private

logger = logging.getLogger(__name__)

KEY_SIZE = 32
VERSION = 1  # of a key's file, in its first line; files without that line have version 1


def history_keys(profile_dir: Path) -> list[bytes]:
    """Return the secret keys for signing and checking records in a shared history database.

    Records contain pickles, which can run code, so only those signed with one of these keys are
    trusted. The first key is the profile's own, which is created if there is none. The others
    are those of the user's other profiles on this host, and those that the user has copied here
    from other hosts.

    Raises
    ------
    StoreError
        If the profile's own key cannot be used. Says what to do.
    """
    own, *others = settings.history_keys(profile_dir)
    try:
        if not own.exists():
            _create(own)
        keys = [_key_in(own)]
    except (OSError, ConnectionFileError) as error:
        raise StoreError(f"the key that signs the history cannot be used: {error}") from error
    for path in others:
        try:
            keys.append(_key_in(path))
        except (OSError, ConnectionFileError) as error:
            logger.warning("! does not use the key in a file: %s", error)
    return list(dict.fromkeys(keys))


def home_host(profile_dir: Path) -> str:
    """Return the host name under which the clusters of a profile record.

    It is that of the first host that asks. So a cluster keeps its runs when it moves to another
    host that shares the profile, or when the name of its host changes.
    """
    host = socket.gethostname()
    with contextlib.suppress(OSError):  # such as a full disk
        # A copy of the profile has another inode. It must not end the tasks of the original.
        path = profile_dir / "security" / f"history-{profile_dir.stat().st_ino}.host"
        if not path.exists():
            with contextlib.suppress(FileExistsError):
                write_private(path, os.fsencode(host), may_replace=False)
        return os.fsdecode(path.read_bytes()).strip() or host
    return host


def _create(path: Path) -> None:
    """Write a new random key, with which a profile signs its history, to a private file.

    If another process of this profile creates the file at the same time, its key is kept, so
    that both use the same one.
    """
    make_private_dir(path.parent, parents=True, exist_ok=True)
    content = f"version {VERSION}\n{secrets.token_hex(KEY_SIZE)}\n"
    with contextlib.suppress(FileExistsError):
        write_private(path, content.encode(), may_replace=False)


def _key_in(path: Path) -> bytes:
    try:
        text = read_private(path).decode("utf-8-sig")
    except UnicodeDecodeError:
        raise ConnectionFileError(f"{path}: {NOT_UTF8}") from None
    header = re.match(r"\s*version (\d{1,9})\s", text)
    if header and int(header[1]) > VERSION:
        raise ConnectionFileError(
            f"a newer parallelz has written {path} (it has version {header[1]}, and this one"
            f" supports up to {VERSION}); update parallelz"
        )
    try:
        key = bytes.fromhex(text[header.end() if header else 0 :])
    except ValueError:
        key = b""
    if len(key) != KEY_SIZE:
        raise ConnectionFileError(
            f"{path} does not hold a key: copy it again, or remove it to begin with a new key"
        )
    return key
