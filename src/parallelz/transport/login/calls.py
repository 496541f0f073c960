"""The messages of a call to the agent, and how an error travels back."""

from __future__ import annotations

import os
import pkgutil
import traceback
from collections.abc import Mapping
from typing import Any

import msgspec

from parallelz.errors import ClusterError, ParallelzError

_EXPECTED = (ParallelzError, OSError, LookupError, ValueError)


class Call(msgspec.Struct):
    """A request to call a function on the other host; the first message of each stream."""

    function: str  # module:name
    arguments: list[Any]


class Reply(msgspec.Struct):
    """An answer to a function call that was made on another host through an SSH login.

    It carries the call's result, its error, or one item that it has yielded. For an error,
    `error` names the class and `value` is the text. `is_last` is False for an item, because
    more replies follow.
    """

    value: Any = None  # or the text of the error
    error: str = ""  # module:name of its class
    is_last: bool = True

    @classmethod
    def of_error(cls, error: Exception) -> Reply:
        """Return a reply that carries an exception back to the caller on the other host.

        An expected error of a built-in or parallelz class, such as OSError, keeps its class and
        text. Any other looks like a bug, so it becomes a ClusterError with the traceback as its
        text.
        """
        kind = type(error)
        is_known = kind.__module__.partition(".")[0] in ("builtins", "parallelz")
        if is_known and isinstance(error, _EXPECTED):
            text = str(error.args[0] if len(error.args) == 1 else error)
        else:
            kind, text = ClusterError, "".join(traceback.format_exception(error))
        text = text.encode(errors="replace").decode()  # a file name may not be UTF-8
        return cls(text, f"{kind.__module__}:{kind.__qualname__}")

    def result(self, host: str) -> Any:  # noqa: ANN401
        """Return the value of the remote call, or raise its error in this process."""
        if not self.error:
            return self.value
        kind, text = pkgutil.resolve_name(self.error), f"on {host}: {self.value}"
        try:
            error = kind(text) if issubclass(kind, _EXPECTED) else ClusterError(text)
        except TypeError:  # the class needs other arguments
            error = ClusterError(text)
        raise error


def encode(message: object) -> bytes:
    """Serialize a call or a reply with msgpack, for sending through an SSH login.

    Paths, mappings and numpy's numbers are converted to plain data. Raise ClusterError for an
    object that cannot be converted.
    """
    return msgspec.msgpack.encode(message, enc_hook=_plain)


def posix_path(path: str | os.PathLike[str]) -> str:
    """Return a path as a string with forward slashes, for use on a remote POSIX host.

    On Windows, ``Path("/home/me")`` has backslashes, which that host would not understand. A
    string is returned unchanged.
    """
    return path if isinstance(path, str) else os.fspath(path).replace(os.sep, "/")


def _plain(value: object) -> object:
    if isinstance(value, os.PathLike):
        return posix_path(value)
    if isinstance(value, Mapping):
        return dict(value)
    if hasattr(value, "tolist"):  # numbers of numpy
        return value.tolist()
    raise ClusterError(
        f"{value!r:.80} cannot be sent to another host as an option: use strings, numbers,"
        " lists and dictionaries"
    )
