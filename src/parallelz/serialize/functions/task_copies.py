"""Lets an engine copy the object of a method for each task without unpickling its class again.

Unpickling by-value code takes many times as long as unpickling a small object. So a callable
object is sent together with a second pickle, which refers to the code in the first.
"""

from __future__ import annotations

import io
import pickle
from collections.abc import Sequence

from parallelz.protocol.buffers import view_of
from parallelz.serialize import payload
from parallelz.serialize.by_value.captured import may_change
from parallelz.serialize.by_value.pickler import DataPickler, outsides
from parallelz.system.signal_errors import pass_on_signal_error

_BYTES_MAX = 128 * 1024  # larger objects are not worth sending twice


class Copyable:
    """A callable object, its by-value code, and a pickle of the rest."""

    def __init__(
        self, function: object, code: Sequence[object], data: bytes, *buffers: memoryview
    ) -> None:
        self.function = function
        self._code = code
        self._pickled = (data, buffers)

    def __reduce__(self) -> tuple[object, ...]:
        data, buffers = self._pickled
        return (Copyable, (self.function, self._code, data, *buffers))

    def can_share_code(self, namespace: dict[str, object]) -> bool:
        """Return whether the code carries no data and has no globals except `namespace`."""
        return all(
            isinstance(each, type)
            or (getattr(each, "__globals__", None) is namespace and not may_change(each))
            for each in self._code
        )

    def copy(self) -> object:
        """Return the object as it was sent."""
        outsides.append(self._code)
        try:
            return payload.load(*self._pickled)
        finally:
            outsides.pop()


def copyable(function: object) -> Copyable | None:
    """Return what to send instead of a callable object, or None if that would save nothing."""
    if not may_change(function):
        return None
    file = io.BytesIO()
    buffers: list[pickle.PickleBuffer] = []
    pickler = DataPickler(file, buffers.append)
    try:
        pickler.dump(function)
    except Exception as error:  # noqa: BLE001 - the user's __reduce__ may raise anything
        pass_on_signal_error(error)
        return None
    pickled = payload.lay_out(file.getvalue(), buffers)
    if not pickler.outside or pickled.nbytes > _BYTES_MAX:
        return None
    views = map(view_of, pickled.buffers)
    return Copyable(function, tuple(pickler.outside), pickled.data, *views)
