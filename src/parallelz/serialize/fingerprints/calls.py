"""Computes the key of each call of a function, and makes its result fit for other processes.

The function is read once. The key of a call covers only its arguments, so it is meaningful only
together with the digest of the function.
"""

from __future__ import annotations

import hashlib
import io
import pickle
from collections.abc import Callable, Mapping, Sequence
from types import FunctionType, MappingProxyType
from typing import Any, NamedTuple

from parallelz.ids import digest_of
from parallelz.protocol.buffers import Buffer
from parallelz.serialize import payload
from parallelz.serialize.by_value.pickler import ByValuePickler
from parallelz.serialize.fingerprints.environment import Files, state_of_file
from parallelz.serialize.fingerprints.functions import Fingerprint
from parallelz.serialize.fingerprints.values import (
    DIGEST_BYTES,
    PLAIN_TYPES,
    ValueHasher,
    plain_bytes,
)
from parallelz.serialize.inspection import is_sent_by_value
from parallelz.serialize.payload import Call, Payload

_MARKS_OF_UNIQUE = (b"_class_of", b"by_value.class_states", b"reducers.sentinels")
_ROW_TYPES = (dict, tuple, list)

_are_plain = PLAIN_TYPES.issuperset

_unique: dict[str, object] = {}
"""The classes and sentinels of this program, by the names that cached results use for them."""


class Context(NamedTuple):
    """What belongs to a key, and is needed again when the result has arrived."""

    files: Files = MappingProxyType({})
    unique: Mapping[int, str] = MappingProxyType({})  # names in `_unique` by the objects' ids


NO_CONTEXT = Context()


class CallKeys:
    """The keys for the calls of one function.

    Parameters
    ----------
    check
        Called with the fingerprint of the function, and of all code in the arguments.
    more_parts
        Other things that all results depend on; see `Fingerprint.parts`.

    Attributes
    ----------
    digest, parts, context
        Of the function.

    Raises
    ------
    CannotCache
        If a change of the function would not be noticed.
    """

    def __init__(
        self,
        function: object,
        check: Callable[[Fingerprint], None],
        more_parts: Mapping[str, bytes],
    ) -> None:
        self._check = check
        self._function = found = Fingerprint(function)
        check(found)
        self.parts = {**found.parts, **more_parts}
        self.digest = digest_of_parts(self.parts)
        self.context = Context(found.files, _register(found.unique, self.digest))
        self._hasher = ValueHasher(self._name_of, found.hasher.seen)
        self._others: dict[object, tuple[str, Context, object]] = {}  # code in arguments
        self._met: list[Context] = []  # of the code in the latest call
        self._counts: dict[bytes, int] = {}
        self._file_states: dict[str, bytes] = {}

    def look_again(self) -> None:
        """Forget the files and arrays of earlier calls, because they may have changed."""
        self._file_states.clear()
        self._hasher.arrays.clear()

    def key_of(self, call: Call) -> tuple[bytes, Context]:
        """Return the key of the next call. Raises the same errors as the constructor.

        The n-th of several equal calls gets its own key, because each may draw other random
        numbers.
        """
        _, args, kwargs = call
        if not kwargs and (_are_plain(map(type, args)) or self._is_one_flat_container(args)):
            key = hashlib.blake2b(plain_bytes(args), digest_size=DIGEST_BYTES).digest()
            context = NO_CONTEXT
        else:
            key, context = self._key_of_objects((args, kwargs) if kwargs else (args,))
        count = self._counts[key] = self._counts.get(key, 0) + 1
        return (key if count == 1 else digest_of([key, plain_bytes(count)])), context

    def _is_one_flat_container(self, args: tuple[Any, ...]) -> bool:
        """Return whether all arguments are plain, but for one row of plain parameters."""
        others = [each for each in args if type(each) not in PLAIN_TYPES]
        row, kind = others[0], type(others[0])
        if len(others) > 1 or kind not in _ROW_TYPES or id(row) in self._function.hasher.seen:
            return False
        values = row.values() if kind is dict else ()
        return _are_plain(map(type, row)) and _are_plain(map(type, values))

    def _key_of_objects(self, arguments: object) -> tuple[bytes, Context]:
        hasher, states = self._hasher, self._file_states
        hasher.seen, hasher.paths, hasher.guarded, self._met = {}, {}, [], []
        key = hasher.digest(arguments, "an argument")
        if hasher.guarded:  # only a fingerprint knows what they require
            key = digest_of([key, self._name_of(tuple(hasher.guarded)).encode()])
        sentinels = {k: each for k, each in hasher.seen.values() if type(each) is object}
        if not (hasher.paths or self._met or sentinels):
            return key, NO_CONTEXT
        states |= {path: state_of_file(path) for path in hasher.paths if path not in states}
        files = {path: states[path] for path in hasher.paths}
        key = digest_of([key, *files.values()])
        unique = _register(sentinels, self.digest + key)
        for each in self._met:
            files |= each.files
            unique |= each.unique
        return key, Context(files, unique)

    def _name_of(self, code: Any) -> str:  # noqa: ANN401 - see `ValueHasher`
        if (label := self._function.labels.get(id(code))) is not None:
            return label
        identity = code if isinstance(code, str) else id(code)
        known = self._others.get(identity)
        if known is None:
            found = Fingerprint(code, self._function.words)
            self._check(found)
            digest = digest_of_parts(found.parts)
            known = (digest.hex(), Context(found.files, _register(found.unique, digest)), code)
            # An endless input may make a new function for each item, or change what it reads.
            if not (type(code) is FunctionType and is_sent_by_value(code)):
                self._others[identity] = known
        if known[1].files or known[1].unique:
            self._met.append(known[1])
        return known[0]

    def portable(self, data: bytes, frames: Sequence[Buffer], context: Context) -> Payload:
        """Return a pickled result that any program with this key loads with its own classes.

        As it has arrived, it names the classes by ids that only this process knows.
        """
        if not (self.context.unique or context.unique):
            return Payload(data, frames)
        stream = bytes(payload.pickle_in(data, frames)[0]) if frames else data
        if not any(mark in stream for mark in _MARKS_OF_UNIQUE):
            return Payload(data, frames)
        file, buffers = io.BytesIO(), list[pickle.PickleBuffer]()
        pickler = _NamingPickler(file, buffers.append)
        pickler.unique = {**context.unique, **self.context.unique}
        pickler.dump(payload.load(data, frames))
        return payload.lay_out(file.getvalue(), buffers)


def digest_of_parts(parts: Mapping[str, bytes]) -> bytes:
    """Return one digest for all parts of a fingerprint."""
    return digest_of([plain_bytes(sorted(parts.items()))])


def _register(objects: Mapping[str, object], digest: bytes) -> dict[int, str]:
    named = {f"{label} {digest.hex()}": each for label, each in objects.items()}
    _unique.update(named)
    return {id(each): name for name, each in named.items()}


class _NamingPickler(ByValuePickler):
    """Pickles the classes and sentinels of the program by their names in `_unique`."""

    unique: Mapping[int, str]

    def reducer_override(self, obj: object) -> object:
        name = self.unique.get(id(obj))
        return super().reducer_override(obj) if name is None else (_find_unique, (name,))


def _find_unique(name: str) -> object:
    return _unique[name]
