"""Warns if the iterator of a map changes a variable that the function reads.

A map sends its function once, so its tasks cannot follow such a change.
"""

from __future__ import annotations

import gc
from collections.abc import Callable, Iterator
from functools import partial
from itertools import islice
from types import CellType, CodeType, FunctionType, MethodType
from typing import Any

from parallelz.serialize.by_value.digests import digest_of_bytes
from parallelz.serialize.by_value.walk import attributes_of_class, walk
from parallelz.serialize.bytecode import facts_of
from parallelz.serialize.inspection import is_sent_by_value
from parallelz.serialize.lazy_input.states import (
    StateReader,
    Value,
    has_state,
    is_array,
    parts_of,
)

COMPARED_COUNT_MAX = 10_000  # of the objects in one variable
COMPARED_BYTES_MAX = 16 * 1024 * 1024  # of its arrays; of more, only samples are compared
_NAMING_ALL = ("__init__", "__repr__", "__eq__")  # attributes, whether tasks read them or not


class WatchedVariables:
    """Notices if a map's input iterator changes a variable that the map's `function` reads.

    This records the values when it is created, and `check` compares them later.
    """

    def __init__(self, function: object) -> None:
        self._watched: list[tuple[str, Callable[[], object], frozenset[str], object]] = []
        carried: list[Any] = [function, *walk(function, is_carried=True)]
        # The globals, attributes and keys that the code names.
        self._words = {each.__name__ for each in carried if type(each) is FunctionType}
        self._has_warned = False
        self._add(function)
        for each in carried:
            owner = each.__self__ if type(each) is MethodType else each
            if is_sent_by_value(type(owner)):
                state = getattr(owner, "__dict__", {})
                for name in self._words.intersection(state):
                    self._watch(f"self.{name}", partial(state.get, name))

    def _add(self, root: object, *, is_item: bool = False) -> None:
        """Watch the variables that a function, or the methods of an item, may read.

        What the code sets itself, such as a counter of objects or a table that is filled at its
        first use, is left out.
        """
        reached: list[Any] = [*walk(root, lambda value: [type(value)])]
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
            if function.__name__ not in _NAMING_ALL:
                self._words.update(facts.words, _strings_in(function.__code__))
            methods -= facts.words
            set_by_code.update(facts.bound, facts.changed, facts.bound_attributes)
            readers |= {k: partial(function.__globals__.get, k) for k in facts.global_names}
            cells = zip(function.__code__.co_freevars, function.__closure__ or (), strict=True)
            if not is_item:  # the closures of an item are a part of it
                readers |= {name: partial(_value_in, cell) for name, cell in cells}
        for kind, names in classes.items():
            for name in self._words.intersection(names):
                readers[f"{kind.__name__}.{name}"] = partial(vars(kind).get, name)
        for name, read in readers.items():
            if name.rpartition(".")[2] not in set_by_code:
                self._watch(name, read)

    def _watch(self, name: str, read: Callable[[], object]) -> None:
        words = frozenset(self._words)
        self._watched.append((name, read, words, fingerprint_of(read(), words)))

    def check_first(self, item: object) -> Iterator[str]:
        """Yield a warning if reading a map's first `item` changed a variable that tasks read.

        From then on, also watch the variables that the methods of this item read.
        """
        yield from self.check()
        self._add(item, is_item=True)

    def check(self) -> Iterator[str]:
        """Yield a warning if reading a map's input has changed a variable that tasks read.

        A map gets at most one such warning.
        """
        for name, read, words, before in () if self._has_warned else self._watched:
            if fingerprint_of(read(), words) != before:
                self._has_warned = True
                yield (
                    f"{name} has changed while this map read its generator, and tasks do not"
                    " follow such changes. If they should, make it a part of each item"
                )
                return


def _value_in(cell: CellType) -> object:
    return next(iter(gc.get_referents(cell)), None)  # `cell_contents` raises if it is empty


def _strings_in(code: CodeType) -> Iterator[str]:
    for constant in code.co_consts:
        if type(constant) is str:
            yield constant
        elif type(constant) is CodeType:
            yield from _strings_in(constant)


def fingerprint_of(value: object, words: frozenset[str]) -> list[object]:
    """Return a fingerprint of a variable's value, to notice later whether it has changed.

    `words` are the names and strings in the code of a map's function. If they include some
    attributes of an object, or some keys of a dictionary, only these count. So an iterator may
    keep its progress beside the parameters of the function.
    """
    reader, bytes_left = StateReader(), COMPARED_BYTES_MAX
    found: list[object] = []
    reached: list[Value] = [value]
    for obj in reached:  # it grows; the limit also ends a cycle
        kind = type(obj)
        if not has_state(kind) or kind is FunctionType:
            found.append((kind, repr(obj) if isinstance(obj, float | complex) else obj))
            continue
        state = reader.state_of(obj)
        if is_array(state):
            data = (
                state if state.nbytes <= bytes_left else state.flat[:: state.size // 1000 | 1]
            )
            bytes_left -= data.nbytes
            found.append((state.shape, digest_of_bytes(data.tobytes("A"))))
        elif type(state) in (bytearray, memoryview):
            found.append(digest_of_bytes(bytes(state)))
        else:
            named = sorted(filter(obj.__contains__, words)) if isinstance(obj, dict) else ()
            parts = [dict.get(obj, name) for name in named] or parts_of(state)
            found.append((kind, len(parts)))
            reached += islice(parts, COMPARED_COUNT_MAX - len(reached))
    return found
