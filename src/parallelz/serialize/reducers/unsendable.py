"""Replaces clients and views with placeholders when an object that holds them is pickled.

So an object can submit its own methods: ``self.view.map(self.simulate, seeds)``.
"""

from __future__ import annotations

from typing import Any, NoReturn, TypeVar

from parallelz.protocol.safe_strings import text_of

Kind = TypeVar("Kind", bound=type)

NOT_SENT = (
    "clients and their views cannot be sent to another process; create a Client() there instead"
)

ONLY_FOR_FORKS = "of this kind works only in forks of its process"

kinds: set[type] = set()
"""The classes whose objects stay."""


def never_sent(kind: Kind) -> Kind:
    """Mark a class, such as `Client`, whose objects must never be sent to another process.

    Inside an object that is pickled, they are replaced by a placeholder that raises an error
    when it is used. Use this as a decorator.
    """
    kinds.add(kind)
    return kind


class LeftBehind:
    """A placeholder for a client, a view or one of their methods in an object that was sent.

    These cannot be pickled. With the placeholder, an object that holds one can still be sent,
    as in ``self.view.map(self.simulate, seeds)``. Calling it, indexing it or reading an
    attribute raises an AttributeError that explains this.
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
        """Raise AttributeError, because the called method of a client or view was not sent.

        This placeholder has taken its place in a pickled object. The message tells the user to
        create a `Client` in this process instead.
        """
        self.__getattr__("__call__")

    def __getitem__(self, key: object) -> NoReturn:
        """Raise AttributeError, because the client or view that is indexed was not sent.

        This placeholder has taken its place in a pickled object. The message tells the user to
        create a `Client` in this process instead.
        """
        self.__getattr__("__getitem__")

    def __iter__(self) -> NoReturn:
        """Raise AttributeError, because the client or view to iterate over was not sent.

        This placeholder has taken its place in a pickled object. The message tells the user to
        create a `Client` in this process instead.
        """
        self.__getattr__("__iter__")


def reduce_unsendable(obj: object) -> tuple[object, ...]:
    """Return a reduce value that pickles a client or view as a `LeftBehind` placeholder.

    Its connection cannot be sent, but an object that merely holds it can then still go to an
    engine. The placeholder raises an error if a task uses it.
    """
    return (LeftBehind, (type(obj).__name__,))


def reduce_unsendable_method(method: Any) -> tuple[object, ...] | None:  # noqa: ANN401 - bound
    """Return the reduce tuple of a placeholder for a client's or view's method, or None.

    An example is ``view.map``. None means that the method belongs to another kind of object.

    Clients and views cannot be sent, so the placeholder lets an object that holds such a method
    be pickled anyway.
    """
    kind = type(method.__self__)
    return (LeftBehind, (f"{kind.__name__}.{method.__name__}",)) if kind in kinds else None


def sharing_advice(error: BaseException) -> str:
    """Return advice to append to a pickling error about an mmap or a fork-only lock.

    The text tells the user what works between processes instead, such as
    `multiprocessing.shared_memory` or a `Manager`. Return "" for any other error.
    """
    text = text_of(error)
    if ONLY_FOR_FORKS in text:
        return "; create it with a multiprocessing.Manager() or get_context('spawn')"
    if "'mmap.mmap'" in text:
        return "; to share memory on one computer, use multiprocessing.shared_memory"
    return ""
