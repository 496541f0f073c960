"""Large values that are sent separately from the functions and calls that need them.

Each is a separate definition, which is sent first and once per engine. A value may change at
any time, so it is read each time it is needed. Comparing it with the copy that was sent takes a
fraction of the time of a digest. A global that differs from its copy gets a random digest, so
equal values need not have equal digests.
"""

from __future__ import annotations

import hashlib
import os
from collections.abc import Callable

from parallelz.errors import SerializationError
from parallelz.ids import DIGEST_SIZE, Digest
from parallelz.protocol.buffers import view_of
from parallelz.serialize.functions.definitions import FRAMES, Definition
from parallelz.serialize.payload import Payload
from parallelz.structures.lru import LRU

REMEMBERED_COUNT_MAX = 64
"""The number of values whose last sent state is remembered."""

SAMPLE_LENGTH = 256

ARGUMENT = "argument"


class LargeValues:
    """Gives large pickled values the digests under which they are sent only once.

    Parameters
    ----------
    copy_of
        Returns the copy that was sent for a digest, or None if it no longer exists.
    """

    def __init__(self, copy_of: Callable[[Digest], Payload | None]) -> None:
        self._copy_of = copy_of
        # By kind and id. The id may belong to another object now, so the bytes are compared.
        self._sent: LRU[tuple[str, int], Digest] = LRU(REMEMBERED_COUNT_MAX)

    def of_global(self, value: object, pickled: Payload) -> Definition:
        """Return a large global's pickle with its digest; reuse the sent one if it is equal."""
        key = ("data", id(value))
        if (unchanged := self._unchanged(key, pickled)) is not None:
            return unchanged
        # A global that has changed will hardly equal an earlier one, so spare the hash.
        digest = Digest(os.urandom(DIGEST_SIZE)) if self._has_copy(key) else None
        return self._new(key, pickled, digest)

    def of_frames(self, frames: Payload) -> Definition:
        """Return a group of a large pickle's buffers with its digest; reuse an equal one.

        No object identifies these buffers, so a sample of their bytes finds the earlier group.
        """
        first = view_of(frames.buffers[0]).cast("B")
        step = first.nbytes // SAMPLE_LENGTH | 1  # odd, so that it meets each byte of numbers
        key = (FRAMES, hash((frames.nbytes, bytes(first[::step]))))
        return self._unchanged(key, frames) or self._new(key, frames)

    def of_argument(self, value: object, pickled: Payload) -> Definition:
        """Return a large argument's pickle with its digest; reuse the sent one if equal."""
        key = (ARGUMENT, id(value))
        return self._unchanged(key, pickled) or self._new(key, pickled)

    def of_unchanged_argument(self, value: object, pickled: Payload) -> Definition | None:
        """Return a large argument's pickle with its digest, or None if it has changed.

        A program that changes an array between calls will probably do so again, and then
        keeping a copy is useless.
        """
        key = (ARGUMENT, id(value))
        if not self._has_copy(key):
            return self._new(key, pickled)
        return self._unchanged(key, pickled)

    def forget_argument(self, value: object) -> None:
        """Forget what was sent under this argument's id, which was that of another object.

        Python reuses the ids of freed objects. Without this, a new argument would be compared
        with the old one's pickle, and seem to have changed since it was sent.
        """
        self._sent.pop((ARGUMENT, id(value)), None)

    def _has_copy(self, key: tuple[str, int]) -> bool:
        digest = self._sent.get(key)
        return digest is not None and self._copy_of(digest) is not None

    def _unchanged(self, key: tuple[str, int], pickled: Payload) -> Definition | None:
        digest = self._sent.get(key)
        copy = None if digest is None else self._copy_of(digest)
        try:
            if digest is None or copy is None or not copy.equals(pickled):
                return None
        except SerializationError:  # the shared memory with the copy was removed
            return None
        self._sent.put(key, digest)
        return Definition(digest, key[0], copy)

    def _new(
        self, key: tuple[str, int], pickled: Payload, digest: Digest | None = None
    ) -> Definition:
        digest = digest or _digest_of(pickled)
        self._sent.put(key, digest)
        return Definition(digest, key[0], pickled)


def _digest_of(pickled: Payload) -> Digest:
    """Hash a large value, three times as fast as `digest_of` on current processors.

    The digest only names the value: no key of a stored result is made of it.
    """
    made = hashlib.sha256(pickled.data)
    for buffer in pickled.buffers:
        made.update(view_of(buffer))
    return Digest(made.digest()[:DIGEST_SIZE])
