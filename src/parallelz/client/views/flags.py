"""Sets several options of a view at once, for good or for a ``with`` block."""

from __future__ import annotations

import functools
from collections.abc import Mapping
from contextlib import AbstractContextManager, ContextDecorator

from parallelz.client.views.task_option import changing_among, changing_options_of, options_of


@functools.cache
def flags_of(kind: type) -> tuple[str, ...]:
    """Return the names of all options of a class of views."""
    return ("block", "bound", "track", "seed", "cache", *options_of(kind))


def change_flags(view: object, flags: Mapping[str, object]) -> Mapping[str, object]:
    """Set options; return what `_restore` needs."""
    kind: type = type(view)
    now = vars(view)
    before = now.copy()
    if flags.keys() <= changing_options_of(kind).keys():  # graphs do that for each task
        now.update(flags)
        now["_changing"] = changing_among(kind, now)
        return before
    names = flags_of(kind)
    for name, value in flags.items():
        if name not in names:
            if name in ("targets", "balanced"):
                setattr(view, name, value)  # raises an error with advice
            raise KeyError(f"Invalid name: {name!r}; flags are {', '.join(names)}")
    try:
        for name, value in flags.items():
            setattr(view, name, value)
    except (TypeError, ValueError):
        _restore(view, before)
        raise
    return before


def _restore(view: object, before: Mapping[str, object]) -> None:
    """Restore earlier values of options."""
    now = vars(view)
    for _ in range(len(before), len(now)):
        now.popitem()  # the newest attribute, which had its default
    lasting = now["_lasting"]
    now.update(before)
    if lasting is not before["_lasting"]:
        now["_lasting"] = []


class TemporaryFlags(ContextDecorator, AbstractContextManager[None]):
    """Other options of a view for a ``with`` block, which may surround every single call."""

    def __init__(self, view: object, flags: Mapping[str, object]) -> None:
        self._view, self._flags = view, flags
        self._before: list[Mapping[str, object]] = []

    def __enter__(self) -> None:
        self._before.append(change_flags(self._view, self._flags))

    def __exit__(self, *_: object) -> None:
        _restore(self._view, self._before.pop())
