"""A `Reference` is an argument that names an object in the engine's namespace."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any


class Reference:
    """A stand-in, in a call, for a variable that the engine already has.

    >>> rc[:].scatter("part", [1, 2, 3, 4], block=True)
    [None, None]
    >>> rc[:].apply_sync(sum, parallelz.Reference("part"))
    [3, 7]

    A reference can be the function, an argument, or an item of a list, tuple or dict that is an
    argument.

    Guide: docs/views.md#variables

    Parameters
    ----------
    name
        Give the name of a variable, or an expression such as ``"a.b"`` or ``"x[3]"``. The
        engine evaluates it when the task runs, and raises NameError if the variable does not
        exist.
    """

    def __init__(self, name: str) -> None:
        if not isinstance(name, str):
            raise TypeError(f"a Reference is made of a str, not of {name!r}")
        self.name = name

    def __repr__(self) -> str:
        return f"<Reference: {self.name!r}>"

    def __eq__(self, other: object) -> bool:
        return isinstance(other, Reference) and other.name == self.name

    def __hash__(self) -> int:
        return hash((Reference, self.name))

    def resolve(self, namespace: dict[str, object]) -> object:
        """Evaluate the reference's name or expression in `namespace`, and return the value.

        An engine calls this with its own variables just before it runs the task, which then
        gets the value in place of the reference.
        """
        return eval(self.name, namespace)


def may_mention_reference(pickled: bytes) -> bool:
    """Return whether a pickle may contain a `Reference`, which is rare."""
    return pickled.find(_REFERENCE_MARK) >= 0  # `in` takes three times as long


_REFERENCE_MARK = Reference.__name__.encode()


def resolve_references(
    args: tuple[object, ...], kwargs: dict[str, object], namespace: dict[str, object]
) -> tuple[tuple[object, ...], dict[str, object]]:
    """Return `args` and `kwargs` with each `Reference` replaced by the value that it names.

    References directly inside a list, tuple or dict argument are replaced, too.
    """
    if any(map(_may_refer, args)):
        args = tuple(_resolved(value, namespace) for value in args)
    if kwargs and any(map(_may_refer, kwargs.values())):
        kwargs = {name: _resolved(value, namespace) for name, value in kwargs.items()}
    return args, kwargs


def column_may_refer(column: Sequence[object]) -> bool:
    """Return whether the values of one argument in a chunk may contain a `Reference`.

    Only their types are checked.
    """
    return isinstance(column, list | tuple) and not _REFERRING.isdisjoint(map(type, column))


_REFERRING = frozenset([Reference, list, tuple, dict])


def _may_refer(value: object) -> bool:
    return type(value) in _REFERRING


def _resolved(value: Any, namespace: dict[str, object]) -> object:  # noqa: ANN401 - any object
    if isinstance(value, Reference):
        return value.resolve(namespace)
    kind = type(value)
    items = value.values() if kind is dict else value
    if kind not in (list, tuple, dict) or Reference not in map(type, items):
        return value
    found = [each.resolve(namespace) if isinstance(each, Reference) else each for each in items]
    return dict(zip(value, found, strict=True)) if kind is dict else kind(found)
