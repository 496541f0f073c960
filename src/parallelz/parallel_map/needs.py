"""``cores``, ``memory`` and ``priority`` as functions, which the program calls for each item.

A task's *turn* is its place in the order in which the tasks of a `map` start. Everything that
the user sees keeps the numbers of the input.
"""

from __future__ import annotations

import contextlib
import math
import numbers
from collections.abc import Callable, Iterable, Mapping, Sequence
from itertools import batched
from typing import Any, NamedTuple

from parallelz.display.item_notes import item_note, note_on
from parallelz.errors import ClusterError, is_parallelz_error
from parallelz.options.values import integer_of, to_size
from parallelz.parallel_map.map_errors import add_note
from parallelz.safe_strings import arguments_text, brief_repr

__tracebackhide__ = is_parallelz_error

AMOUNT_MAX = 2**63 - 1  # that a message can carry


class Need(NamedTuple):
    """What one task asks for. `cores` and `memory` are 0 if it leaves them as they are."""

    priority: float = 0
    cores: int = 0
    memory: int = 0


class ItemNeeds:
    """The functions of one map, by the names of their options."""

    def __init__(self, functions: Mapping[str, Callable[..., object]]) -> None:
        self.functions = functions
        self._of_items: list[Need] = []

    @property
    def reserved(self) -> list[str]:
        """The options among them that only a cluster has."""
        return [name for name in self.functions if name != "priority"]

    def of_chunk(self, first: int, rows: Iterable[Sequence[object]]) -> Need:
        """Call the functions for the items of one task, whose first has the number `first`."""
        return _largest([self._of_item(*each) for each in enumerate(rows, first)])

    def read_all(self, sequences: Sequence[Sequence[object]]) -> None:
        """Call the functions for all items of a `map`, so that `of_tasks` can answer."""
        rows = zip(*sequences, strict=True)
        self._of_items = [self._of_item(*each) for each in enumerate(rows)]

    def of_tasks(self, chunksize: int = 1) -> list[Need]:
        if chunksize == 1:
            return self._of_items
        return [*map(_largest, batched(self._of_items, chunksize, strict=False))]

    def order(self, chunksize: int = 1) -> list[int]:
        """Return the numbers of the tasks by turn. Equal priorities keep their order."""
        priorities = [each.priority for each in self.of_tasks(chunksize)]
        return sorted(range(len(priorities)), key=priorities.__getitem__, reverse=True)

    def turns(self, chunksize: int = 1) -> list[int]:
        """Return the turn of each task."""
        order = self.order(chunksize)
        return sorted(range(len(order)), key=order.__getitem__)

    def _of_item(self, number: int, row: Sequence[object]) -> Need:
        amounts: dict[str, Any] = {}
        try:
            for name, function in self.functions.items():
                amounts[name] = _checked(name, _called(name, function, row), number)
        except Exception as error:
            add_note(error, note_on(range(number, number + 1)))
            add_note(error, item_note(number, arguments_text(row)))
            raise
        return Need(**amounts)


def _called(name: str, function: Callable[..., object], row: Sequence[object]) -> object:
    try:
        return function(*row)
    except StopIteration as error:  # an `imap` would take it for the end of its input
        raise RuntimeError(f"the function for {name}= raised StopIteration") from error
    except Exception as error:
        add_note(error, f"The function for {name}= raised this, before its item started.")
        raise


def _largest(needs: Iterable[Need]) -> Need:
    return Need._make(map(max, zip(*needs, strict=True)))


def _checked(name: str, value: object, number: int) -> float:
    convert, wanted = _KINDS[name]
    if (amount := convert(value)) is None:
        kind = ValueError if isinstance(value, numbers.Real | str) else TypeError
        raise kind(
            f"the function for {name}= must return {wanted}, but for item {number} it returned"
            f" {brief_repr(value)}"
        )
    return amount


def _priority_of(value: Any) -> float | None:  # noqa: ANN401 - whatever the user has returned
    if (integer := integer_of(value)) is not None:
        return integer
    if hasattr(value, "__float__"):  # unlike a string
        with contextlib.suppress(TypeError, ValueError):
            return None if math.isnan(value) else float(value)
    return None


def _cores_of(value: object) -> int | None:
    if value is None:
        return 0
    count = integer_of(value)
    return count if count is not None and 1 <= count <= AMOUNT_MAX else None


def _bytes_of(value: object) -> int | None:
    if value is None:
        return 0
    with contextlib.suppress(ClusterError, OverflowError, ValueError):
        if isinstance(value, str):
            value = to_size(value)
        is_number = isinstance(value, numbers.Real) and not isinstance(value, bool)
        if is_number and 0 <= (count := math.ceil(value)) <= AMOUNT_MAX:  # type: ignore[call-overload]
            return int(count)  # 0 is no mistake, because a file may be empty
    return None


_KINDS: dict[str, tuple[Callable[[object], float | None], str]] = {
    "priority": (_priority_of, "a number"),
    "cores": (_cores_of, "an int, 1 or more, or None"),
    "memory": (_bytes_of, "a number of bytes, a size such as '30GB', or None"),
}
