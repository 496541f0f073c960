"""The files, folders and environment variables that a task uses, and their states.

A state has a *stamp*, which is cheap, and for contents also a *digest*. It is unchanged if
either is, so a file is read only when its inode, size or times differ from the recorded ones.
"""

from __future__ import annotations

import contextlib
import functools
import glob
import hashlib
import itertools
import os
import re
import stat
import struct
import sys
import sysconfig
import tempfile
from collections.abc import Iterable, Iterator
from pathlib import Path

from parallelz.errors import PACKAGE_DIR
from parallelz.ids import digest_of
from parallelz.serialize.fingerprints import environment
from parallelz.serialize.fingerprints.environment import counts, tick_left_s, wait_for_tick
from parallelz.serialize.modules.user_modules import is_own
from parallelz.system.files import changed_ns as time_of_change
from parallelz.system.files import paths
from parallelz.system.files.privacy import make_private_dir
from parallelz.system.imports.installations import is_in_site_folder

CONTENT, SIZE, LOG, LISTING, MATCHES, TREE, VARIABLE, LINK, CODE = range(9)
"""What counts: a file's bytes; its kind and size; that it still has what was appended to it;
the names in a folder; those that match a pattern; all files in a folder or behind a pattern;
the value of an environment variable; the target of a link; a label of `found_by_name`. These
numbers are stored."""

Use = tuple[int, str]
"""What counts, and the name as the task has given it."""

State = tuple[bytes, bytes]
"""A stamp and a digest. Either may be empty, which matches nothing."""

MISSING, FOLDER, TOO_MANY = b"missing", b"folder", b"too many"
HASHED_BYTES_MAX = 4 * 1024**3
"""Larger files and folders count by their stamps alone."""

_QUICK_BYTES = 1024 * 1024  # hashing less is quicker than to wait for the clock of files
_REMEMBERED_BYTES = 4 * 1024 * 1024  # the digests of larger files are kept on disk
_DIGESTS_MAX = 100_000
_GUESSES_MAX = 100  # then it is quicker to list the directory
_TAIL_BYTES = 256
_NAME_LENGTH_MAX = 1024
_STAMP = struct.Struct("<QQqq")
_UNTIL = re.compile(rb"until (\d+) (.*)", re.DOTALL)
_OF_PACKAGE = re.compile(r"/\.(?:cache|config)/([^/]*)")
_WILDCARD = re.compile(r"[*?\[]")
_PATTERN = re.compile(r"[*?].*\.\w|\.\w*[*?]|^\W*+\w[^/]*+/.*[*?]")
_NO_PLAIN_NAME = re.compile(r"[/\\*?]|^~|^.:")
# Closing a file releases the locks that this process has on it, which SQLite relies on.
_DATABASES = (".db", ".sqlite", ".sqlite3", "-wal")

# Engines replace these functions while they observe a task.
_stat, _access, _readlink, _expanduser = os.stat, os.access, os.readlink, os.path.expanduser
_digests: dict[bytes, bytes] = {}  # by stamp


class Surroundings:
    """Reads the states of files, folders and environment variables on this host.

    Create a new one when folders may have changed, because it remembers a listing.

    Parameters
    ----------
    cwd
        Where relative names start.
    memory
        A folder that remembers the digests of large files.
    """

    def __init__(
        self, cwd: str, *, memory: Path | None = None, bytes_max: int = HASHED_BYTES_MAX
    ) -> None:
        self.cwd = cwd
        self._prefix = os.path.join(cwd, "")
        self._memory, self._bytes_max = memory, bytes_max
        self._guesses = itertools.count()

    def path(self, name: str) -> str:
        """Return the absolute path of a file name, which may be relative to `cwd`."""
        return os.path.join(self.cwd, name) if paths.is_anchored(name) else self._prefix + name

    def is_ignored(self, name: str) -> bool:
        """Return whether a file belongs to the system, to Python or to an installed package."""
        path = self.path(name) + os.sep
        plain = paths.with_slashes(path)
        if is_in_site_folder(plain) or "/__pycache__/" in plain:
            return True
        if (found := _OF_PACKAGE.search(plain)) and not self._prefix.startswith(
            path[: found.end()]
        ):
            owner = found[1]  # such as matplotlib, or huggingface for huggingface_hub
            if not is_own(owner) and any(k.startswith(owner) for k in [*sys.modules]):
                return True
        return path.startswith(_ignored_folders(self._prefix)) and not path.startswith(
            paths.USERS_FOLDERS
        )

    # -- what strings name -----------------------------------------------------------------

    def named_by(self, texts: Iterable[str], *, are_paths: bool = False) -> Iterator[Use]:
        """Yield the files, folders and glob patterns that these strings name on this host.

        Strings such as "." and "/" are too common to stand for all that they contain. They
        count only with `are_paths`, which says that the user has given them as path objects.
        """
        for text in texts:
            if not 0 < len(text) < _NAME_LENGTH_MAX or "\n" in text:
                continue
            name = normal(text)
            has_wildcard = "*" in name or "?" in name  # a table may have millions of texts
            is_pattern = has_wildcard and _PATTERN.search(paths.with_slashes(name))
            if not (is_pattern or are_paths or self._may_exist(name)) or self.is_ignored(name):
                continue
            if (status := self.status(name)) is not None:
                if not stat.S_ISDIR(status.st_mode):
                    yield CONTENT, name
                elif are_paths or not self.is_common(name):
                    yield TREE, name
            elif is_pattern and not _is_root(root_of(name)) and any(self._matches(name)):
                yield TREE, name

    def may_name_files(self, texts: list[str]) -> bool:
        """Return False only if `named_by` would yield nothing. This is much quicker."""
        if len(texts) > _GUESSES_MAX:
            return True
        try:
            for text in texts:
                if text and (_NO_PLAIN_NAME.search(text) or _access(self._prefix + text, 0)):
                    return True
        except ValueError:  # a null byte
            return True
        return False

    def _may_exist(self, name: str) -> bool:
        if os.sep in name or next(self._guesses) < _GUESSES_MAX or self._names_here is None:
            return True
        return name.casefold() in self._names_here

    @functools.cached_property
    def _names_here(self) -> frozenset[str] | None:
        """The case-folded names in the working directory, or None if it cannot be listed.

        It is listed once, because most strings name no file, and NFS is slow to say so.
        """
        try:
            return frozenset(map(str.casefold, os.listdir(self.cwd)))
        except OSError:
            return None

    def is_common(self, name: str) -> bool:
        """Return whether a folder is, or contains, the working, home or temporary directory.

        Such a folder has too many unrelated files to count as the input of a task.
        """
        path = os.path.abspath(self.path(name)).replace("//", "/")  # POSIX keeps two at first
        folder = os.path.normcase(os.path.join(path, ""))
        common = (self.cwd, _expanduser("~"), tempfile.gettempdir(), *paths.SCRATCH_FOLDERS)
        return any(os.path.normcase(each + os.sep).startswith(folder) for each in common)

    # -- states ----------------------------------------------------------------------------

    def status(self, name: str) -> os.stat_result | None:
        """Return the status of a file, or None if it cannot be reached.

        It uses the original function, because engines replace `os.stat` to see what a task
        looks at, and the cache's own checks must not count.
        """
        try:
            return _stat(self.path(name))
        except OSError, ValueError:
            return None

    def inode(self, name: str) -> int:
        """Return a number that is equal on hosts that share a file, or a pattern's folder.

        It is 0 if the file is missing.
        """
        status = self.status(name) or self.status(root_of(name))
        return 0 if status is None else status.st_ino

    def stamp(self, use: Use) -> bytes:
        """Return a cheap marker of the state of a file, folder or environment variable.

        For a file's content, it has the inode, size and times. This may wait for a tick of the
        file system's clock, so that every later change gives another marker.
        """
        role, name = use
        if role == VARIABLE:
            return _digest([os.environ[name]]) if name in os.environ else MISSING
        if role == MATCHES:
            return _digest(sorted(self._matches(name)))
        if role == TREE:
            files = self.files_in(name)
            stamps = ((each, self.stamp((CONTENT, each))) for each in files or ())
            return TOO_MANY if files is None else _digest(stamps)
        if role == LINK:
            with contextlib.suppress(OSError, ValueError):
                return _digest([_readlink(self.path(name))])
        status = self.status(name)
        if status is None:
            return MISSING
        if role == LISTING:
            with contextlib.suppress(OSError):
                return _digest(sorted(filter(counts, os.listdir(self.path(name)))))
        if not stat.S_ISREG(status.st_mode):
            return FOLDER if stat.S_ISDIR(status.st_mode) else b"special"
        if role == CONTENT:
            stamp, changed_ns = self._stamp_of(name, status)
            wait_for_tick(changed_ns)
            return stamp
        return self._tail(name, status.st_size) if role == LOG else b"%d" % status.st_size

    def state(self, use: Use) -> State:
        """Return the present stamp and content digest of a file, folder or variable.

        The digest is empty if the content does not count, or is too large to hash.
        """
        role, name = use
        if role == CONTENT and (found := self._read(name)) is not None:
            return found
        stamp = self.stamp(use)
        files = self.files_in(name) if role == TREE else None
        if files is None or not self.are_small(files):
            return stamp, b""
        states = ((each, self.state((CONTENT, each))) for each in files)
        digest = _digest((each, state[1] or state[0]) for each, state in states)
        return stamp, digest if self.stamp(use) == stamp else b""

    def state_after_look(self, name: str) -> State:
        """Return a state for the role `SIZE` that also ends when the file's content changes.

        Compiled code may read a file that Python has only looked at. That is not certain enough
        to hash a large file, so its time stands for its content.
        """
        status = self.status(name)
        if status is None or not stat.S_ISREG(status.st_mode) or not status.st_size:
            return self.state((SIZE, name))
        if status.st_size < _QUICK_BYTES and (found := self._read(name)) is not None:
            return b"%d %b" % (status.st_size, found[0]), found[1]
        wait_for_tick(status.st_mtime_ns)
        return _size_and_time(status), b""

    def has(self, use: Use, state: State) -> bool:
        """Return whether a file, folder or environment variable still has a recorded state.

        Either may match, so a file that was only touched usually counts as unchanged.
        """
        (role, name), (stamp, digest) = use, state
        if role == LOG and stamp[:1].isdigit():
            return self._tail(name, int(stamp.partition(b" ")[0])) == stamp
        if role == SIZE and only_size(state) != state:
            if digest:
                return self.has((CONTENT, name), (stamp.partition(b" ")[2], digest))
            return (status := self.status(name)) is not None and _size_and_time(status) == stamp
        if role == CONTENT and (now := self._read(name, state)) is not None:
            return bool((stamp and now[0] == stamp) or (digest and now[1] == digest))
        if role == TREE and self.additions(use, state) is not None:
            return True
        return self.stamp(use) == stamp or bool(digest and self.state(use)[1] == digest)

    def additions(self, use: Use, state: State) -> list[str] | None:
        """Return a folder's files that are newer than a state from `without_additions`.

        Return None for any other state, or if the earlier files have other stamps now.
        """
        if not (until := _UNTIL.fullmatch(state[0])):
            return None
        # An edit gives a file a later time, so it drops out, and the stamps differ.
        times, until_ns = self._times_in(use[1]), int(until[1])
        old = (each for each in times if times[each] <= until_ns)
        if _digest((each, self.stamp((CONTENT, each))) for each in old) != until[2]:
            return None
        return [each for each in times if times[each] > until_ns]

    def last_change_ns(self, use: Use) -> int:
        """Return when a file in a folder was last changed or added, for `without_additions`."""
        return max(self._times_in(use[1]).values(), default=0)

    def _times_in(self, folder: str) -> dict[str, int]:
        statuses = ((each, self.status(each)) for each in self.files_in(folder) or ())
        return {k: time_of_change(self.path(k), it) if it else 0 for k, it in statuses}

    def times_behind(self, prefix: str) -> dict[str, int]:
        """Return when each of the files ``prefix.*`` was last written."""
        folder, start = os.path.split(prefix + ".")
        try:
            names = [each for each in os.listdir(self.path(folder)) if each.startswith(start)]
        except OSError, ValueError:
            return {}
        statuses = {(path := os.path.join(folder, k)): self.status(path) for k in sorted(names)}
        return {
            k: it.st_mtime_ns for k, it in statuses.items() if it and stat.S_ISREG(it.st_mode)
        }

    def are_small(self, names: Iterable[str]) -> bool:
        """Return whether these files together are small enough to be hashed."""
        found = filter(None, map(self.status, names))
        return sum(status.st_size for status in found) <= self._bytes_max

    def files_in(self, name: str) -> list[str] | None:
        """Return the files in a folder or behind a pattern; None if there are too many.

        Subfolders are searched, too, except those like ``__pycache__`` and ``.git``.
        """
        waiting = [name] if self.status(name) else sorted(self._matches(name))
        files, visited = [], set()
        for each in waiting:  # it grows meanwhile
            status = self.status(each)
            if status is None or not stat.S_ISDIR(status.st_mode):
                files.append(each)
            elif (status.st_dev, status.st_ino) not in visited:  # links may form a circle
                visited.add((status.st_dev, status.st_ino))
                with contextlib.suppress(OSError):
                    names = sorted(filter(counts, os.listdir(self.path(each))))
                    waiting += (os.path.join(each, inner) for inner in names)
            if len(waiting) > environment.DIRECTORY_FILES_MAX:
                return None
        return files

    def _matches(self, pattern: str) -> Iterator[str]:
        with contextlib.suppress(ValueError):  # a null byte
            found = glob.iglob(pattern, root_dir=self.cwd, recursive=True, include_hidden=True)
            yield from (each for each in found if all(map(counts, each.split(os.sep))))

    def _read(self, name: str, known: State | None = None) -> State | None:
        """Return the stamp and content digest of a regular file, or None for anything else.

        The digest is left empty if the stamp or size already shows whether the file still has
        the state `known`. Databases give None, because closing them here would release their
        locks.
        """
        status = self.status(name)
        if status is None or not stat.S_ISREG(status.st_mode) or name.endswith(_DATABASES):
            return None
        with contextlib.suppress(OSError), open(self.path(name), "rb", buffering=0) as file:
            status = os.fstat(file.fileno())  # only `open` makes NFS ask its server
            (stamp, changed_ns), size = self._stamp_of(name, status), status.st_size
            start = size.to_bytes(8)
            if known is not None and (stamp == known[0] or not known[1].startswith(start)):
                return stamp, b""
            if size < _QUICK_BYTES and tick_left_s(changed_ns):  # no stamp is safe yet
                return b"", start + hashlib.sha256(file.read()).digest()[:16]
            wait_for_tick(changed_ns)
            digest = self._recall(stamp, size)
            if not digest and size <= self._bytes_max:
                digest = start + hashlib.file_digest(file, "sha256").digest()[:16]
                if self._stamp_of(name, os.fstat(file.fileno()))[0] != stamp:
                    return stamp, b""
                self._remember(stamp, size, digest)
            return stamp, digest
        return None

    def _stamp_of(self, name: str, status: os.stat_result) -> tuple[bytes, int]:
        """Return a file's inode, size and times as bytes, and the time of its last change."""
        changed_ns = time_of_change(self.path(name), status)
        inode = (status.st_ino ^ (status.st_ino >> 64)) % 2**64  # ReFS has 128 bits
        return _STAMP.pack(inode, status.st_size, status.st_mtime_ns, changed_ns), changed_ns

    def _recall(self, stamp: bytes, size: int) -> bytes:
        if stamp not in _digests and self._memory and size >= _REMEMBERED_BYTES:
            with contextlib.suppress(OSError):
                return (self._memory / stamp.hex()).read_bytes()
        return _digests.get(stamp, b"")

    def _remember(self, stamp: bytes, size: int, digest: bytes) -> None:
        if len(_digests) >= _DIGESTS_MAX:
            _digests.clear()
        _digests[stamp] = digest
        if self._memory and size >= _REMEMBERED_BYTES:
            with contextlib.suppress(OSError):
                make_private_dir(self._memory.parent, exist_ok=True)
                make_private_dir(self._memory, exist_ok=True)
                new = self._memory / f"{stamp.hex()}.{os.getpid()}"
                new.write_bytes(digest)
                new.replace(new.with_suffix(""))

    def _tail(self, name: str, size: int) -> bytes:
        with contextlib.suppress(OSError), open(self.path(name), "rb") as file:
            file.seek(max(size - _TAIL_BYTES, 0))
            return b"%d " % size + digest_of([file.read(min(size, _TAIL_BYTES))])
        return MISSING


def without_additions(state: State, last_change_ns: int) -> State:
    """Return a folder's state in a form that still holds after files have been added."""
    return b"until %d %b" % (last_change_ns, state[0]), state[1]


def allows_additions(state: State) -> bool:
    """Return whether a state comes from `without_additions`."""
    return bool(_UNTIL.fullmatch(state[0]))


def only_size(state: State) -> State:
    """Return a state of the role `SIZE` without what `state_after_look` has added."""
    return state[0].partition(b" ")[0], b""


def _size_and_time(status: os.stat_result) -> bytes:
    return b"%d %d" % (status.st_size, status.st_mtime_ns)


def working_directory() -> str:
    """Return the working directory, or a path where nothing exists if it was deleted."""
    try:
        return os.getcwd()
    except OSError:
        return os.devnull


def normal(name: str) -> str:
    """Normalize a path: expand "~", and remove "." and needless slashes.

    A path with ".." keeps its form on systems where symbolic links decide what that means.
    """
    name = _expanduser(name) if name.startswith("~") and "\0" not in name else name
    return name if ".." in name and paths.LINKS_DECIDE_PARENTS else os.path.normpath(name)


def root_of(pattern: str) -> str:
    """Return the folder in which a pattern begins, or the name itself if it is no pattern.

    For ``data/2024/*.csv``, that is ``data/2024``.
    """
    parts = pattern.split(os.sep)
    fixed = [*itertools.takewhile(lambda part: not _WILDCARD.search(part), parts)]
    return os.sep.join(fixed) or (os.sep if fixed else os.curdir)


def _is_root(name: str) -> bool:
    return not os.path.normpath(name).strip(os.sep)


def text_of_use(use: Use) -> str:
    """Return how a message names a used file or variable, such as "a file in data"."""
    role, name = use
    kinds = {
        LISTING: "the list of files in ",
        MATCHES: "the list of files ",
        TREE: "a file in ",
        VARIABLE: "the environment variable ",
    }
    return kinds.get(role, "") + name


def _digest(values: Iterable[object]) -> bytes:
    return digest_of([ascii([*values]).encode()])


EMPTY_TEXT = _digest([""])
"""The stamp of an environment variable that is set, but empty."""


@functools.lru_cache(maxsize=16)
def _ignored_folders(cwd: str) -> tuple[str, ...]:
    prefixes = {sys.prefix, sys.base_prefix}
    folders = [
        *paths.SYSTEM_FOLDERS,
        *(os.path.join(each, name) for each in prefixes for name in paths.PYTHON_FOLDERS),
        sysconfig.get_path("stdlib"),
        os.path.dirname(os.__file__),  # with Homebrew, the others lead through a link
        PACKAGE_DIR,
    ]
    ends = (os.path.join(each, "") for each in folders)
    return tuple(each for each in ends if not cwd.startswith(each))
