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
    """The result of a call, its error, or one item that it has yielded."""

    value: Any = None  # or the text of the error
    error: str = ""  # module:name of its class
    is_last: bool = True

    @classmethod
    def of_error(cls, error: Exception) -> Reply:
        """Describe an error. Only one that looks like a bug comes with its traceback."""
        kind = type(error)
        is_known = kind.__module__.partition(".")[0] in ("builtins", "parallelz")
        if is_known and isinstance(error, _EXPECTED):
            text = str(error.args[0] if len(error.args) == 1 else error)
        else:
            kind, text = ClusterError, "".join(traceback.format_exception(error))
        text = text.encode(errors="replace").decode()  # a file name may not be UTF-8
        return cls(text, f"{kind.__module__}:{kind.__qualname__}")

    def result(self, host: str) -> Any:  # noqa: ANN401
        """Return the value, or raise the error with the name of the host."""
        if not self.error:
            return self.value
        kind, text = pkgutil.resolve_name(self.error), f"on {host}: {self.value}"
        try:
            error = kind(text) if issubclass(kind, _EXPECTED) else ClusterError(text)
        except TypeError:  # the class needs other arguments
            error = ClusterError(text)
        raise error


def encode(message: object) -> bytes:
    """Return a message as bytes; raise ClusterError if it is not plain data."""
    return msgspec.msgpack.encode(message, enc_hook=_plain)


def posix_path(path: str | os.PathLike[str]) -> str:
    """Return a path for the other host. On Windows, `Path` has reversed its slashes."""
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
