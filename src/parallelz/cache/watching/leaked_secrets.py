"""Searches the result of a task in a worker process for API keys, which must not be stored.

Threads need no such search, because the program checks each result when it pickles it.
"""

from __future__ import annotations

import io
from collections.abc import Iterable
from types import FunctionType
from typing import Any

import cloudpickle

from parallelz.errors import CannotCache
from parallelz.serialize.fingerprints.live import LiveObjects
from parallelz.system.signals.signal_errors import pass_on_signal_error

_ENTRIES_MAX = 100  # a larger dict holds data, not headers or settings


def objection_to(result: object, variables: Iterable[tuple[str, object]]) -> str:
    """Return why a result must not be stored, or "". This never fails the task.

    The secrets are those in the environment, and among these names and values.
    """
    try:
        live = LiveObjects()
        for name, value in variables:
            live.is_secret(name, value)  # which remembers it
            if type(value) is dict and len(value) <= _ENTRIES_MAX:
                live.hidden(value)
        _SearchingPickler(file := io.BytesIO(), live).dump(result)
        live.check_data(file.getvalue())
    except CannotCache as refusal:
        return str(refusal)
    except Exception as error:  # noqa: BLE001 - pickling runs the user's code
        pass_on_signal_error(error)
    return ""


class _SearchingPickler(cloudpickle.Pickler):  # type: ignore[misc]
    """Its pickles are never loaded. It is not our own pickler, which consumes iterators."""

    def __init__(self, file: io.BytesIO, live: LiveObjects) -> None:
        # The buffers of arrays stay out, so they are neither copied nor searched.
        super().__init__(file, 5, buffer_callback=lambda _: False)
        self._live = live

    def reducer_override(self, obj: Any) -> object:  # noqa: ANN401 - any object
        self._live.check_part_of_result(obj)
        if issubclass(type(obj), type | FunctionType):
            return super().reducer_override(obj)
        try:
            reduce = self.dispatch_table.get(type(obj))
            return obj.__reduce_ex__(5) if reduce is None else reduce(obj)
        except Exception as error:  # noqa: BLE001 - a registered serializer may send it
            pass_on_signal_error(error)
            return object, (), getattr(obj, "__dict__", None)
