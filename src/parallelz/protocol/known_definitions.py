"""Tracks, at both ends of a connection, which function definitions the receiver has.

The sender (`SentDefinitions`) and the receiver (`KnownDefinitions`) use digests in the same
order, that of the tasks on their connection. So both forget the same definitions, and the
sender knows what it must send again.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Callable, Iterator, Sequence
from typing import Generic, NamedTuple, TypeVar

from parallelz.errors import UnknownFunction
from parallelz.ids import Digest

DEFINITIONS_MAX = 512
"""How many definitions each end of a connection remembers."""

DEFINITIONS_BYTES_MAX = 512 * 1024 * 1024
"""Their total size in bytes. The definitions for the latest task are always remembered."""

_UNCALLED_MAX = 1000

T = TypeVar("T")


class _Known(NamedTuple, Generic[T]):
    meaning: T
    nbytes: int
    parts: Sequence[Digest]


class KnownDefinitions(Generic[T]):
    """The latest pickled functions that have arrived on a connection, by digest.

    Parameters
    ----------
    on_drop
        Called with each definition that is forgotten.

    Attributes
    ----------
    keeps_all
        Whether to forget nothing for now. A peer that sends earlier tasks again sends all of
        their definitions first, and so in another order than it once did.
    """

    def __init__(
        self,
        length_max: int = DEFINITIONS_MAX,
        nbytes_max: int = DEFINITIONS_BYTES_MAX,
        on_drop: Callable[[Digest], object] = lambda _: None,
    ) -> None:
        self._on_drop = on_drop
        self._known: OrderedDict[Digest, _Known[T]] = OrderedDict()
        self._length_max = length_max
        self._nbytes_max = nbytes_max
        self._nbytes = 0
        self._has_grown = False
        self._parts: set[Digest] = set()  # those that others have, or had
        self.keeps_all = False

    def __iter__(self) -> Iterator[Digest]:
        return iter(self._known)

    def __contains__(self, digest: Digest) -> bool:
        return digest in self._known

    def put(
        self, digest: Digest, meaning: T, nbytes: int = 0, parts: Sequence[Digest] = ()
    ) -> None:
        """Store a function, or data that functions read, when it arrives on the connection.

        `meaning` is what `get` will return for `digest`, and `nbytes` is its size. `parts` are
        the digests of the large values that it reads, which must have arrived earlier.
        """
        self._drop(digest)
        self._touch(parts)
        self._known[digest] = _Known(meaning, nbytes, parts)
        self._parts.update(parts)
        self._nbytes += nbytes
        self._has_grown = True
        # A definition belongs to the next task. Only a foreign sender would not send one.
        if len(self._known) > self._length_max + _UNCALLED_MAX:
            self._forget(1)

    def get(self, digest: Digest) -> T:
        """Return the definition for a task. Call this when the task *arrives*, in order.

        Raises
        ------
        UnknownFunction
            If the definition never arrived, or has been forgotten by both ends.
        """
        try:
            known = self._known[digest]
        except KeyError:
            raise UnknownFunction(
                f"the function {digest.hex()} of a task is not defined on this connection"
            ) from None
        if known.parts:
            self._touch(known.parts)
        self._known.move_to_end(digest)
        if self._has_grown:
            self._has_grown = False
            self._forget(1 + len(known.parts))
        return known.meaning

    def look_up(self, digest: Digest) -> T:
        """Return a definition without counting it as used; raise KeyError if it is unknown."""
        return self._known[digest].meaning

    def forget_again(self) -> None:
        """Switch `keeps_all` off, so that new definitions push out the oldest again."""
        self.keeps_all = self._has_grown = False

    def _touch(self, digests: Sequence[Digest]) -> None:
        """Mark these digests as the latest, in this order."""
        for digest in digests:
            if digest in self._known:
                self._known.move_to_end(digest)

    def _forget(self, kept_count: int) -> None:
        """Forget the oldest definitions beyond the limits, but never the latest."""
        while (
            not self.keeps_all
            and len(self._known) > kept_count
            and (len(self._known) > self._length_max or self._nbytes > self._nbytes_max)
        ):
            oldest = next(iter(self._known))
            self._drop(oldest)
            if oldest not in self._parts:
                continue
            self._parts.discard(oldest)
            for digest in [d for d, known in self._known.items() if oldest in known.parts]:
                self._drop(digest)

    def _drop(self, digest: Digest) -> None:
        known = self._known.pop(digest, None)
        if known is not None:
            self._nbytes -= known.nbytes
            self._on_drop(digest)


class SentDefinitions(KnownDefinitions[None]):
    """Tracks which pickled functions the receiver of a connection still has.

    It forgets by the same rules as the receiver, but stores only digests and sizes.
    """

    def has(self, digest: Digest) -> bool:
        """Return whether the receiver has a definition. Call this once per task, then `add`."""
        try:
            self.get(digest)
        except UnknownFunction:
            return False
        return True

    def add(
        self, digest: Digest, nbytes: int = 0, parts: Sequence[tuple[Digest, int]] = ()
    ) -> list[Digest]:
        """Record that a function is sent; return the digests of data to send before it.

        `parts` has the digest and size of each large value that the function reads.
        """
        missing = [(part, size) for part, size in parts if part not in self]
        for part, size in missing:
            self.put(part, None, size)
        self.put(digest, None, nbytes, [part for part, _ in parts])
        self.get(digest)
        return [part for part, _ in missing]
