"""Options of tasks as attributes of views.

Each option is declared once: in `View`, or in `LoadBalancedView` if it only makes sense for
balanced tasks. The declaration is the attribute with its check, a keyword of `with_flags` and
similar methods, and a field of the `protocol.messages.TaskOptions` that each task carries.
"""

from __future__ import annotations

import functools
from collections.abc import Callable, Iterable, Mapping
from typing import Any, Generic, Self, TypeVar, overload

from msgspec import structs

from parallelz.protocol.messages import TaskOptions

T = TypeVar("T")

DECLARED_NAMES: set[str] = set()
"""The names of the options of all kinds of views."""


def _identity(value: object) -> object:
    return value


class TaskOption(Generic[T]):
    """An attribute of views that becomes an option of their tasks.

    Parameters
    ----------
    field
        The field of `TaskOptions` that it becomes.
    default
        Its value in a new view.
    check
        Given the name of the attribute and a new value, returns what to keep, or raises
        TypeError or ValueError.
    send
        Returns what `field` is for a value that is kept; None: the default of the field.
    is_lasting
        False: users may change the value in place. So it is kept as it is, and `send` checks
        and converts it again for each task.
    """

    def __init__(
        self,
        field: str,
        default: T,
        check: Callable[[str, object], T],
        send: Callable[[T], object] = _identity,
        *,
        is_lasting: bool = True,
    ) -> None:
        self.field = field
        self.send = send
        self.is_lasting = is_lasting
        self._default = default
        self._check = check
        self._name = ""

    def __set_name__(self, owner: type, name: str) -> None:
        self._name = name
        DECLARED_NAMES.add(name)

    @overload
    def __get__(self, view: None, owner: type) -> Self: ...
    @overload
    def __get__(self, view: object, owner: type) -> T: ...

    def __get__(self, view: object, owner: type) -> Self | T:
        if view is None:
            return self
        value: T = vars(view).get(self._name, self._default)
        return value

    def __set__(self, view: object, value: T) -> None:
        vars(view)[self._name] = self._check(self._name, value)


Changing = tuple[tuple[TaskOption[Any], Any], ...]
"""Options that are converted again for each task, with their values."""


@functools.cache
def options_of(kind: type) -> Mapping[str, TaskOption[Any]]:
    """Return the options that a class of views declares or inherits, by name."""
    return {
        name: value
        for base in reversed(kind.__mro__)
        for name, value in vars(base).items()
        if isinstance(value, TaskOption)
    }


@functools.cache
def changing_options_of(kind: type) -> Mapping[str, TaskOption[Any]]:
    """Return those options whose values users may change in place."""
    return {name: option for name, option in options_of(kind).items() if not option.is_lasting}


def changing_among(kind: type, values: Mapping[str, Any]) -> Changing:
    """Return the options that users may change in place, as far as they are set."""
    found = [
        (option, value)
        for name, option in changing_options_of(kind).items()
        if (value := values.get(name)) is not None
    ]
    return tuple(found)


def lasting_options(
    kind: type, values: Mapping[str, Any], **others: object
) -> TaskOptions | None:
    """Prepare the other options for tasks; None: all have their defaults.

    All tasks get the same object, because then `wire.outgoing.outbox` can send several as one
    message.

    Parameters
    ----------
    kind, values
        The class of views, and the values of its options by name.
    **others
        Further fields of `TaskOptions`.
    """
    chosen = [
        (option, values[name])
        for name, option in options_of(kind).items()
        if name in values and option.is_lasting
    ]
    lasting = TaskOptions(**_fields(chosen), **others)  # type: ignore[arg-type]
    return None if lasting == TaskOptions() else lasting


def with_changing(lasting: TaskOptions | None, changing: Changing) -> TaskOptions | None:
    """Return the options for one task, or None if it has none."""
    fields = _fields(changing)
    if not fields:
        return lasting
    return TaskOptions(**fields) if lasting is None else structs.replace(lasting, **fields)


def _fields(chosen: Iterable[tuple[TaskOption[Any], Any]]) -> dict[str, Any]:
    fields: dict[str, Any] = {}
    for option, value in chosen:
        sent = option.send(value)
        if sent is not None:
            fields[option.field] = sent
    return fields
