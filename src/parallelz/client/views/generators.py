"""Notices what a generator changes while a map reads it.

The built-in `map` calls its function between the steps of a generator. Ours takes the function
once, and reads many items before it pickles them.
"""

from __future__ import annotations

import gc
import sys
import zlib
from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from functools import partial
from inspect import isgeneratorfunction
from itertools import chain, islice
from types import CellType, FrameType, FunctionType, GeneratorType, MethodType, ModuleType
from typing import Any

from parallelz.serialize.by_value.walk import ATOMS, attributes_of_class, walk
from parallelz.serialize.bytecode import facts_of
from parallelz.serialize.inspection import is_sent_by_value
from parallelz.serialize.reducers.arrays import array_type
from parallelz.serialize.reducers.decorated import CACHED
from parallelz.system.warn_user import warn_user
from parallelz.warning_categories import CorrectnessWarning

WATCHED_BYTES_MAX = 64 * 1024 * 1024  # of an array that is copied to see whether it changes
WATCHED_COUNT_MAX = 100_000  # of the objects in an item that is searched for changes
_IN_VARIABLE_MAX = 2000  # the same for a variable, which each map searches four times
_VARIABLE_BYTES_MAX = 4 * 1024 * 1024  # of its arrays; of more, only samples are compared
_CHECKSUMS = object()  # marks `Contents` that have checksums of arrays instead of samples
_WRAPPED_MAX = 8  # of the inputs of a `zip` that are searched for a generator
_COUNTED = frozenset([bool, int, float, complex, str])

Contents = Counter[object] | None


def as_yielded(
    sequence: Iterable[object], function: object, *, reads_ahead: bool = True
) -> Iterable[object]:
    """Return a sequence whose items stay as they are when later ones are read.

    If a generator's second step changes its first item, as by refilling one array, all its
    items are copied. A later change, or one inside another kind of object, causes a warning.
    So does a change of a variable that the map's function or the items' methods read.

    >>> def rows(row):
    ...     for number in range(3):
    ...         row[0] = number
    ...         yield row
    >>> list(as_yielded(rows([0]), sum))
    [[0], [1], [2]]
    """
    if type(sequence) is list or not _has_generator(sequence):
        return sequence
    items = chain.from_iterable(_watched(sequence, _Variables(function)))
    return chain.from_iterable(_stretches(items)) if reads_ahead else items


def _has_generator(source: object, depth: int = 4) -> bool:
    """Return whether an iterable is a generator, or wraps one as `zip` and tqdm do."""
    kind = type(source)
    if kind is GeneratorType:
        return True
    if kind.__module__ in ("builtins", "itertools"):
        parts = gc.get_referents(source) if depth and isinstance(source, Iterator) else []
        parts += [k for p in parts if type(p) in (tuple, list) for k in p[:_WRAPPED_MAX]]
        return any(_has_generator(k, depth - 1) for k in parts)
    is_lazy = _is_data(kind) and not hasattr(kind, "__getitem__")
    return is_lazy and isgeneratorfunction(getattr(kind, "__iter__", None))


def _watched(source: Iterable[object], read: _Variables) -> Iterator[Iterable[object]]:
    """Yield the items in parts; check the variables after the first two items and at the end.

    The end alone would not do, because a generator may restore what it has set.
    """
    generator = iter(source)
    for is_first in (True, False):
        step = tuple(islice(generator, 1))
        read.check()
        if is_first:
            read.add(step)
        yield step
    yield generator
    read.check()


class _Variables:
    """The variables of the program that a function reads, and the values that they had."""

    def __init__(self, function: object) -> None:
        self._watched: list[tuple[str, Callable[[], object], object, Contents, int]] = []
        self._has_warned = False
        carried: list[Any] = [function, *walk(function, is_carried=True)]
        # The globals and attributes that the code uses.
        self._words = {each.__name__ for each in carried if type(each) is FunctionType}
        self.add(function)
        for each in carried:
            owner = each.__self__ if type(each) is MethodType else each
            if type(each) is partial:
                for value in (*each.args, *each.keywords.values()):
                    self._watch(
                        "an argument of the partial", partial(_value_in, CellType(value))
                    )
            elif is_sent_by_value(type(owner)):
                state = getattr(owner, "__dict__", {})
                for name in self._words.intersection(state):
                    self._watch(f"self.{name}", partial(state.get, name))

    def add(self, root: object) -> None:
        """Watch the variables that a function, or the methods of an item, may read.

        What the code sets itself, such as a counter of objects or a table that is filled at its
        first use, is left out.
        """
        reached: list[Any] = [*walk(root, _class_of)]
        own = [k for k in reached if isinstance(k, FunctionType | type) and is_sent_by_value(k)]
        classes = {each: attributes_of_class(each) for each in own if isinstance(each, type)}
        methods = {name for names in classes.values() for name in names if name[:2] != "__"}
        methods -= self._words  # these are not called, as far as is known yet
        left = [each for each in own if type(each) is FunctionType]
        readers: dict[str, Callable[[], object]] = {}
        set_by_code: set[str] = set()
        while function := next((k for k in left if k.__name__ not in methods), None):
            left.remove(function)
            facts = facts_of(function.__code__)
            self._words |= facts.words
            methods -= facts.words
            set_by_code.update(facts.bound, facts.changed, facts.bound_attributes)
            readers |= {k: partial(function.__globals__.get, k) for k in facts.global_names}
            cells = zip(function.__code__.co_freevars, function.__closure__ or (), strict=True)
            readers |= {name: partial(_value_in, cell) for name, cell in cells}
        for kind, names in classes.items():
            for name in self._words.intersection(names):
                readers[f"{kind.__name__}.{name}"] = partial(vars(kind).get, name)
        for name, read in readers.items():
            if name.rpartition(".")[2] not in set_by_code:
                self._watch(name, read)

    def _watch(self, name: str, read: Callable[[], object]) -> None:
        value = read()
        contents = _contents(value, _IN_VARIABLE_MAX, _VARIABLE_BYTES_MAX)
        self._watched.append((name, read, value, contents, _length_of(value)))

    def check(self) -> None:
        """Warn, once, if one has changed."""
        for name, read, before, contents, length in () if self._has_warned else self._watched:
            now = read()
            is_equal = type(now) is type(before) in ATOMS and now == before
            is_same = (now is before or is_equal) and _length_of(now) == length
            if not is_same or _has_lost(now, contents):
                self._has_warned = True
                warn_user(
                    f"{name} has changed while this map read its generator, and tasks do not"
                    " follow such changes. If they should, make it a part of each item",
                    CorrectnessWarning,
                )
                return


def _class_of(value: object) -> list[object]:
    return [type(value)]


def _value_in(cell: CellType) -> object:
    return next(iter(gc.get_referents(cell)), None)  # `cell_contents` raises if it is empty


def _length_of(value: Any) -> int:  # noqa: ANN401 - any object
    return len(value) if type(value) in (list, dict, set) else 0


def _stretches(generator: Iterable[object]) -> Iterator[Iterable[object]]:
    first = tuple(islice(generator, 1))
    before = _copied(first, WATCHED_BYTES_MAX)
    contents = _contents(before, WATCHED_COUNT_MAX, WATCHED_BYTES_MAX)
    try:
        rest = chain(tuple(islice(generator, 1)), generator)
    except Exception:
        yield before  # an imap gives the results of the items before an error
        raise
    is_refilled = not _is_equal(first, before)
    yield from (before, map(_copied, rest)) if is_refilled else (first, rest)
    if _has_lost(before, contents) or not (is_refilled or _is_equal(first, before)):
        warn_user(
            "the generator of this map has changed an item after yielding it, so tasks may get"
            " later contents. Yield a copy of it",
            CorrectnessWarning,
        )


def _has_lost(item: object, contents: Contents) -> bool:
    """Return whether an item lacks any of its earlier `_contents`."""
    if not contents:
        return False
    now = _contents(item, WATCHED_COUNT_MAX, sys.maxsize if _CHECKSUMS in contents else -1)
    return now is not None and bool(contents - now)


def _contents(item: object, count_max: int, bytes_max: int) -> Contents:
    """Count the numbers, texts and checksums of arrays in an item; None if it has too many.

    Of arrays with more than `bytes_max` together, it takes samples. This runs no code of the
    user, and what an item caches only adds to the counts.
    """
    found, count = Counter[object](), 0
    level: list[Any] = [(item,)]
    seen: dict[int, Any] = {}
    while level := gc.get_referents(*level):
        if (count := count + len(level)) > count_max:
            return None
        found.update(each for each in level if type(each) in _COUNTED)
        new = {id(k): k for k in level if id(k) not in seen and _is_data(type(k))}
        seen |= new
        level = [*new.values()]
    arrays: list[Any] = [each for each in seen.values() if type(each) is array_type()]
    # `flat` raises memory errors for numpy's `StringDType`.
    arrays = [each for each in arrays if each.dtype.kind != "T"]
    if arrays and sum(each.nbytes for each in arrays) <= bytes_max:
        # A larger one was cached later, and has no earlier checksum.
        compared = (each for each in arrays if each.nbytes <= WATCHED_BYTES_MAX)
        found.update([_CHECKSUMS, *(zlib.crc32(each.tobytes("A")) for each in compared)])
    else:
        found.update(each.flat[:: each.size // 1000 | 1].tobytes() for each in arrays)
    return found


def _is_data(kind: type) -> bool:
    is_code = issubclass(
        kind, (type, ModuleType, FunctionType, GeneratorType, FrameType, CACHED)
    )
    return not (is_code or str(kind.__module__).startswith(("parallelz.", "logging")))


def _copied(item: Any, bytes_max: int = sys.maxsize) -> Any:  # noqa: ANN401 - any object
    """Return a shallow copy of a list, dict or array, also inside tuples."""
    if type(item) is tuple:
        return tuple(_copied(each, bytes_max) for each in item)
    if type(item) is array_type():
        return item.copy("K") if item.nbytes <= bytes_max else item  # type: ignore[attr-defined]
    return item.copy() if type(item) in (list, dict, bytearray) else item


def _is_equal(item: Any, copy: Any) -> bool:  # noqa: ANN401 - any object
    """Return whether an item is as `_copied` found it, without running the user's code."""
    if item is copy:
        return True
    if type(item) is tuple:
        return all(map(_is_equal, item, copy))
    if type(item) in (list, dict):
        return [*map(id, gc.get_referents(item))] == [*map(id, gc.get_referents(copy))]
    return bool(item == copy if type(item) is bytearray else item.tobytes() == copy.tobytes())
