"""Keeps the maps of ``save_as=`` until the user deletes them, in `cache.log_files`.

::

    parallelz-saved-1/           the number is the version of the format
        7be0.../                 the digest of a name, because names are no paths
            map.json             the name, and what does not change
            51c4.../             a random id, so that late results of a deleted map are dropped
                calls/           a shelf with what is needed to run each item
                                 (`client.saved.calls`, `client.saved.provenance`)
                results/         a shelf with the ends of its tasks
        93fa....new/             a draft: a map that gets its name when its calls are complete

A result's frames have a record of their own, so that they are only read for its value. Clients
reach these files through `saved_requests`.
"""

from __future__ import annotations

import contextlib
import errno
import os
import secrets
import shlex
import shutil
import socket
import time
from collections.abc import Iterable, Iterator, Sequence
from pathlib import Path
from typing import Literal

import msgspec

from parallelz import settings
from parallelz.cache.log_files import AUXILIARY, pieces_of, removed_if_empty
from parallelz.ids import SessionId, digest_of
from parallelz.protocol.buffers import Frame
from parallelz.protocol.messages import TaskEnded, TaskOptions
from parallelz.safe_strings import brief_repr
from parallelz.system.files import open_fd, rename
from parallelz.system.files.privacy import command_to_protect, is_private, make_private_dir
from parallelz.system.files.syncing import sync_file, sync_folder

FORMAT = 1
NAME_LENGTH_MAX = 1000
DRAFT_AGE_MAX_S = 7 * 24 * 3600  # no upload takes this long

_ABOUT = "map.json"
_KEY_BYTES = 16
_encode = msgspec.msgpack.Encoder().encode
decode_end = msgspec.msgpack.Decoder(TaskEnded).decode

ShelfName = Literal["calls", "results"]
ItemEnd = tuple[int, TaskEnded, Sequence[Frame]]
"""An item, the end of a task for it, and the frames of that."""


class About(msgspec.Struct):
    """The description of a map with ``save_as=``, which is stored beside its results.

    It has what is known at submission, such as the map's name, its function's name and its
    number of items. `id` is random, and tells it from a deleted map with the same name.
    """

    name: str
    function: str
    count: int  # of items
    options: TaskOptions | None
    ordered: bool
    return_exceptions: bool
    submitted_s: float = msgspec.field(default_factory=time.time)
    id: str = msgspec.field(default_factory=lambda: secrets.token_hex(8))


class Attempt(msgspec.Struct, array_like=True):
    """Records which tasks were submitted for which items of a map with ``save_as=``.

    `items` are indices into the map. Their tasks belong to the client `session_id`, and have
    consecutive numbers from `first_number` on.
    """

    submitted_s: float
    session_id: SessionId
    first_number: int
    items: list[int]


def key_of(*parts: object) -> bytes:
    """Return a key for data of a saved map that is not counted among its results.

    `parts` name the data, as in ``key_of("failure", 7)`` for the failures of item 7.
    """
    return digest_of([repr(parts).encode()])[: _KEY_BYTES - len(AUXILIARY)] + AUXILIARY


def result_key(item: int) -> bytes:
    """Return the key of a successful result in the log files of a saved map.

    `item` is the index in the map. The key does not depend on the task, so the result is found
    even if the item was resubmitted.
    """
    return digest_of([b"%d" % item])[: _KEY_BYTES - 1] + b"r"


def failure_key(item: int) -> bytes:
    """Return the key of an item's failed attempts in the log files of a saved map.

    The key differs from `result_key`, so that a failure neither counts as a result nor hides a
    later success.
    """
    return key_of("failure", item)


def frames_key(ended: TaskEnded) -> bytes:
    """Return the key of a result's large buffers in the log files of a saved map.

    They are stored apart from the task's outcome `ended`, so that they are only read when the
    value is needed, and not for its status.
    """
    return key_of("frames", ended.task_id, ended.completed_s)


def pieces_of_ends(ends: Iterable[ItemEnd]) -> Iterator[Frame]:
    """Yield the bytes to append to a saved map's log file for the outcomes of its items."""
    for item, ended, frames in ends:
        if frames:  # first, so that a result is complete if it is found at all
            yield from pieces_of(frames_key(ended), b"-", frames)
        key = result_key(item) if ended.status == "ok" else failure_key(item)
        yield from pieces_of(key, _encode(ended), ())


def root() -> Path:
    """Return the folder in which this host keeps the maps of ``save_as=``.

    It is in IPython's directory, and may not exist yet.
    """
    return settings.ipython_dir().absolute() / f"parallelz-saved-{FORMAT}"


def digest_of_name(name: str) -> bytes:
    """Return the digest of a map's ``save_as=`` name, after which its folder is named.

    The name itself may have characters that a path must not have. Raise TypeError unless it is
    a string.
    """
    if not isinstance(name, str):
        raise TypeError(f"the name of a saved map must be a str, not {brief_repr(name)}")
    return digest_of([name.encode(errors="surrogatepass")])


def is_usable(folder: Path) -> bool:
    """Return whether a saved map's folder exists, and only this user can change it.

    The two folders above it are checked, too. The content is unpickled, so another user who
    could write there could run code as this user.
    """
    return all(is_private(p, may_be_read=True) for p in (folder, *folder.parents[:2]))


def check_usable(folder: Path) -> None:
    """Raise PermissionError if a saved map's folder is missing, or others can write to it."""
    if not is_usable(folder):
        raise PermissionError(
            f"{folder} is missing, or other users can write to it, so reading it could run"
            f" their code. If it is yours, use {command_to_protect(folder.parents[1])}"
        )


def check_name(name: str) -> None:
    """Raise an error unless `name` is valid as the ``save_as=`` name of a map.

    It must be a string (TypeError) of 1 to `NAME_LENGTH_MAX` characters that UTF-8 can encode
    (ValueError). Whether the name is in use is not checked.
    """
    digest_of_name(name)
    if not 0 < len(name) <= NAME_LENGTH_MAX or name.encode(errors="replace").decode() != name:
        raise ValueError(
            f"save_as must be a text of 1 to {NAME_LENGTH_MAX} characters,"
            f" not {brief_repr(name)}"
        )


def path_of(name: str, parent: Path) -> Path:
    """Return where the map that is saved as `name` belongs in the folder `parent`."""
    return parent / digest_of_name(name).hex()


def exists(name: str) -> bool:
    """Return whether this host has a map that was submitted with ``save_as=name``.

    It only looks for the map's folder, so the map may be unfinished or damaged.
    """
    return os.path.lexists(path_of(name, root()))


def paths() -> Iterator[Path]:
    """Yield the folder of each map that was saved with ``save_as=`` on this host.

    Maps that are still being uploaded or deleted are left out.
    """
    return (path for path in root().glob("*") if path.is_dir() and not path.suffix)


def check_free(name: str, parent: Path) -> None:
    """Raise FileExistsError if the folder `parent` has a map that is saved as `name`."""
    if os.path.lexists(path_of(name, parent)):
        raise FileExistsError(
            f"a map is already saved as {name!r} on {socket.gethostname()}. Choose another"
            f" name, complete that map with rc.resubmit({name!r}), or delete it with"
            f" `ipclusterz results delete {shlex.quote(name)}` or"
            f" parallelz.delete_saved({name!r}), which takes host= for another computer"
        )


def draft_of(map_id: str, parent: Path) -> Path:
    """Return the path of a saved map that is still being uploaded, and has no name yet."""
    return parent / f"{map_id}.new"


def create(about: About, parent: Path) -> Path:
    """Create the folder of a new saved map under a temporary name, and return it.

    No reader finds the map until `publish` gives it its name. The call can be repeated.
    """
    make_private_dir(parent, parents=True, exist_ok=True)
    if not is_private(parent, may_be_read=True):
        raise PermissionError(
            f"{parent} is a link, or other users can write to it. If it is yours, use"
            f" {command_to_protect(parent)}; to save elsewhere, set IPYTHONDIR"
        )
    _remove_old_drafts(parent)
    draft = draft_of(about.id, parent)
    make_private_dir(draft, exist_ok=True)
    make_private_dir(draft / about.id, exist_ok=True)
    _write(draft / _ABOUT, 0, [msgspec.json.encode(about)])
    return draft / about.id


def publish(about: About, parent: Path) -> Path:
    """Give a newly uploaded map its name, so that readers find it; return its folder.

    Raise FileExistsError if the name is in use.
    """
    path = path_of(about.name, parent)
    if not (path / about.id).exists():  # it does if the request is repeated after a restart
        try:
            rename(draft_of(about.id, parent), path)
        except OSError as error:
            if error.errno in (errno.EEXIST, errno.ENOTEMPTY):
                check_free(about.name, parent)
            raise
    sync_folder(parent)
    sync_folder(parent.parent)
    return path / about.id


def _remove_old_drafts(parent: Path) -> None:
    """Remove the half-uploaded maps that killed programs left long ago.

    No task was submitted for such a map.
    """
    for draft in parent.glob("*.new"):
        with contextlib.suppress(OSError):
            if time.time() > draft.stat().st_mtime + DRAFT_AGE_MAX_S:
                delete(draft)


def read_about(path: Path) -> About:
    """Describe the map at a path; raise OSError if it is damaged or not safe to unpickle."""
    try:
        about = msgspec.json.decode((path / _ABOUT).read_bytes(), type=About)
    except (msgspec.DecodeError, UnicodeDecodeError) as error:  # the second from msgspec 0.21
        raise OSError(f"{path / _ABOUT} is damaged: {error}") from None
    check_usable(path / about.id)
    return about


def size_of_map(path: Path) -> int:
    """Return how many bytes the calls and results of the saved map at `path` take on disk."""
    return sum(each.stat().st_size for each in path.glob("*/*/*.log"))


def new_log_name() -> str:
    """Return a random name for a log file with the calls or results of a saved map.

    Each writer appends to a file of its own, so writers need no locks.
    """
    return f"{secrets.token_hex(8)}.log"


def write_log(path: Path, offset: int, pieces: Iterable[Frame]) -> int:
    """Write `pieces` at `offset` of a saved map's log file, and wait until the disk has them.

    Return the offset after them.
    """
    if not offset:
        with contextlib.suppress(FileExistsError):
            make_private_dir(path.parent)
            sync_folder(path.parents[1])
    with removed_if_empty(path):
        return _write(path, offset, pieces)


def _write(path: Path, offset: int, pieces: Iterable[Frame]) -> int:
    def open_or_create(name: str, flags: int) -> int:
        return open_fd(name, flags | os.O_CREAT)

    with open(path, "r+b", opener=open_or_create) as file:
        file.seek(offset)
        file.writelines(pieces)
        sync_file(file)
        end = file.tell()
    if not offset:
        sync_folder(path.parent)
    return end


def unknown(name: str, host: str | None = None) -> KeyError:
    """Return the KeyError to raise when no map is saved under `name`.

    `host` is the other computer that was asked; None means this one.
    """
    if host is not None:
        return KeyError(
            f"no map is saved as {name!r} on {host}; `ipclusterz results` there lists the names"
        )
    return KeyError(
        f"no map is saved as {name!r} in {root()}; `ipclusterz results` lists the names. If its"
        " cluster ran on another computer, pass host="
    )


def delete_saved(name: str) -> None:
    """Delete the map that was saved on this host with ``save_as=name``, and its results.

    Raise KeyError if there is none with this name.
    """
    if not exists(name):
        raise unknown(name)
    delete(path_of(name, root()))


def delete(path: Path) -> None:
    """Delete the folder of a saved map, with all its calls and results.

    The remains of interrupted deletions are removed, too.
    """
    # Renamed first, so that a kill cannot leave a part of the map under its name.
    rename(path, path.with_name(f"{secrets.token_hex(8)}.deleted"))
    for each in path.parent.glob("*.deleted"):
        with contextlib.suppress(FileNotFoundError):  # another program deletes it, too
            shutil.rmtree(each)
