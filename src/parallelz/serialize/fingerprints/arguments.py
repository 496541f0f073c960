"""Computes the digests of many calls, and reads only once what their arguments share."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, NamedTuple

from parallelz.serialize.fingerprints.values import ValueHasher


class _Reading(NamedTuple):
    """The bytes that a shared argument has fed to the hash, kept to be fed again.

    They are valid only where `first_count` objects of the call come before that argument.
    """

    first_count: int
    stream: bytearray
    texts: tuple[str, ...]
    code: dict[int, object]
    reader: ValueHasher


class ArgumentHasher(ValueHasher):
    """Hashes the arguments of many calls for their cache keys, reading shared values once.

    It records the bytes that such a value feeds to the hash, and replays them for later calls.
    The digests are the same as those of `ValueHasher`.

    Attributes
    ----------
    shared_texts
        The strings of each shared value that it has met. They are not added to `texts`.
    """

    shared_texts: tuple[tuple[str, ...], ...] = ()
    _shared: Mapping[int, object] = {}

    def read_once(self, values: Mapping[int, object]) -> None:
        """Declare the values that many calls share, by id, so that each is read only once."""
        self._shared = values
        self._readings: dict[int, _Reading] = {}

    def _add(self, value: Any) -> None:  # noqa: ANN401 - any object
        if id(value) not in self._shared or id(value) in self.seen or not self._replay(value):
            super()._add(value)

    def _replay(self, value: object) -> bool:
        """Feed the recorded bytes of a shared value to the hash; return whether that worked.

        It does not if an earlier argument of the call contains a part of that value.
        """
        reading = self._readings.get(id(value))
        if reading is None or reading.first_count != self._count:
            reading = self._readings[id(value)] = self._read(value)
        reader = reading.reader
        if not reader.seen.keys().isdisjoint(self.seen.keys()):
            return False
        self._write(reading.stream)
        self._count = reader._count
        self.seen |= reader.seen
        self.shared_texts += (reading.texts,) if reader.texts else ()
        self.paths |= reader.paths
        self.guarded += reader.guarded
        for code in reading.code.values():  # so that the caller notes it for this call, too
            self._name_of(code)
        return True

    def _read(self, value: object) -> _Reading:
        stream, met = bytearray(), dict[int, object]()

        def name_of(code: object) -> str:
            met[id(code)] = code
            return self._name_of(code)

        reader = ValueHasher(name_of, self._outer, is_former=self._is_former, live=self._live)
        reader._write, reader._label, reader._count = stream.extend, self._label, self._count
        reader.arrays, reader._reducers = self.arrays, self._reducers
        reader._add(value)
        return _Reading(self._count, stream, (*reader.texts,), met, reader)
