"""Replaces clients and views with placeholders when an object that holds them is pickled.

So an object can submit its own methods: ``self.view.map(self.simulate, seeds)``.
"""

from __future__ import annotations

from typing import Any, NoReturn

from parallelz.safe_strings import text_of

NOT_SENT = (
    "clients and their views cannot be sent to another process; create a Client() there instead"
)

ONLY_FOR_FORKS = "of this kind works only in forks of its process"

kinds: set[type] = set()
"""The classes whose objects stay."""


def never_sent[Kind: type](kind: Kind) -> Kind:
    """Mark a class, such as `Client`, whose objects must never be sent to another process."""
    kinds.add(kind)
    return kind


class LeftBehind:
    """A placeholder for a client, a view or one of their methods in an object that was sent.

    Calling it, indexing it or reading an attribute raises an AttributeError that explains this.
    """

    def __init__(self, name: str) -> None:
        self._name = name

    def __reduce__(self) -> tuple[object, ...]:
        return (LeftBehind, (self._name,))

    def __repr__(self) -> str:
        return f"<{self._name} that was not sent>"

    def __getattr__(self, name: str) -> NoReturn:
        raise AttributeError(f"this {self._name} was not sent with its object: {NOT_SENT}")

    def __call__(self, *_args: object, **_kwargs: object) -> NoReturn:
        self.__getattr__("__call__")

    def __getitem__(self, key: object) -> NoReturn:
        self.__getattr__("__getitem__")

    def __iter__(self) -> NoReturn:
        self.__getattr__("__iter__")


def reduce_unsendable(obj: object) -> tuple[object, ...]:
    """Return a reduce value that pickles a client or view as a `LeftBehind` placeholder."""
    return (LeftBehind, (type(obj).__name__,))


def reduce_unsendable_method(method: Any) -> tuple[object, ...] | None:  # noqa: ANN401 - bound
    """Return the reduce tuple of a placeholder for a client's or view's method, or None."""
    kind = type(method.__self__)
    return (LeftBehind, (f"{kind.__name__}.{method.__name__}",)) if kind in kinds else None


def sharing_advice(error: BaseException) -> str:
    """Return advice to append to a pickling error about an mmap or a fork-only lock.

    Return "" for any other error.
    """
    text = text_of(error)
    if ONLY_FOR_FORKS in text:
        return "; create it with a multiprocessing.Manager() or get_context('spawn')"
    if "'mmap.mmap'" in text:
        return "; to share memory on one computer, use multiprocessing.shared_memory"
    return ""
