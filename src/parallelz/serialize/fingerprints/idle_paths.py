"""Finds the paths that a function on threads holds, but that its tasks cannot pass on.

A file that a string names is an input of all results, because C code may read it. But
``ask`` may need only ``args.model``, while the program writes to ``args.output``. Then no run
would find the results of the one before. So the strings in an attribute or method count only if
code that tasks may run has its name. Files that Python opens count in any case.
"""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import PurePath
from types import FunctionType
from typing import Any

from parallelz.serialize.bytecode import facts_of
from parallelz.serialize.modules.user_modules import is_own

_PLAIN_BASES = frozenset(["builtins", "abc", "typing", "argparse", "types"])  # by their module
_READ_ALL = frozenset(
    [
        "getattr",
        "attrgetter",
        "vars",
        "__dict__",
        "asdict",
        "astuple",
        "eval",
        "exec",
        "globals",
    ]
)
_CONSTRUCTORS = ("__init__", "__post_init__")
_OF_DATACLASSES = ("__repr__", "__eq__", "__hash__", "__setattr__", "__delattr__")


class HeldPaths:
    """The strings and paths in ``args``, and in the user's own objects and functions.

    Attributes
    ----------
    called
        The names of the functions that are values, and so can be called without their name;
        also the words of code that has no function object, such as a module that tasks import.
    """

    def __init__(self) -> None:
        self._held: list[tuple[object, object]] = []  # with their attribute or function
        self._classes: set[str] = set()  # of these objects, by their qualified names
        self.called: set[str] = set()

    def hold(self, owner: str | FunctionType, value: object) -> object:
        """Keep a string or path, and return bytes that stand for it; return others as is."""
        if not (type(value) is str or issubclass(type(value), PurePath)):
            return value
        self._held.append((owner, value))
        return f"{type(value).__name__} {value}".encode(errors="surrogatepass"), ...

    def meet(self, function: FunctionType, label: str) -> None:
        """Note a function in the part `label` of a fingerprint."""
        if not (label.startswith("the attribute ") and label.endswith(function.__qualname__)):
            self.called.add(function.__name__)

    def hold_state(self, kind: type, state: dict[Any, object]) -> dict[Any, object]:
        """Apply `hold` to the attributes of an object."""
        if not is_plain(kind):
            return state
        self._classes.update(each.__qualname__ for each in kind.__mro__)
        return {name: self.hold(name, each) for name, each in state.items()}

    def within_reach(self, functions: Sequence[FunctionType]) -> list[tuple[object, object]]:
        """Return what tasks may read, each with its owner, given all of their code."""
        reached: set[object] = {*self.called}  # names and functions
        idle = {each for each in functions if each.__name__ not in _OF_DATACLASSES}
        while found := {each for each in idle if self._may_run(each, reached)}:
            idle -= found
            reached |= found
            for each in found:
                if is_own(each.__globals__.get("__name__")):
                    reached |= facts_of(each.__code__).words
        return self._held if reached & _READ_ALL else [k for k in self._held if k[0] in reached]

    def _may_run(self, function: FunctionType, names: set[object]) -> bool:
        owner, _, name = function.__qualname__.rpartition(".")
        if owner not in self._classes or name in names:
            return True
        if name in _CONSTRUCTORS:
            return owner.rpartition(".")[2] in names
        return name.startswith("__")


def is_plain(kind: type) -> bool:
    """Return whether a class has no base of a library, which might use any attribute."""
    return all(is_own(k.__module__) or k.__module__ in _PLAIN_BASES for k in kind.__mro__)
