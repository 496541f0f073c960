"""Tells which variables belong together, because one function of the tasks loads them.

A *loader* assigns some data, and often a *mark* beside it, such as a flag or the name of the
file. Tasks test the mark to see whether they must call the loader.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Iterable
from types import FunctionType

from parallelz.serialize.module_state.assignments import Code, is_blank, is_variable, source_of
from parallelz.serialize.module_state.program_code import ProgramCode
from parallelz.serialize.module_state.reached import CONSTRUCTORS, reached_from
from parallelz.system.imports.places import ALL, ATOMS
from parallelz.system.imports.snapshots import Change


def marks_of(
    data: Change, others: Collection[Change], tasks: Code, program: ProgramCode
) -> list[Change]:
    """Return those of `others` with which tasks might skip loading `data`, which they lack."""
    if not (others and tasks.reads(data)):
        return []
    loaders = tasks.writers_of(data)
    if not loaders:  # ``if _has_table: return _table[x]``, and only the program loads it
        unreached = Code(program.unreached_by_word.get(data.names[-1], ()))
        of_program = Code(unreached.writers_of(data))
        return [k for k in others if type(k.value) is bool and of_program.writers_of(k)]
    # ``if _connection is None: connect(_path)`` needs the program's path.
    callers = callers_of(loaders, tasks)
    is_data_tested = _is_tested(data, callers)
    helpers = {each for loader in loaders for each in reached_from(loader)}
    return [
        change
        for change in others
        if type(change.value) is bool
        or not is_data_tested
        or _names_data(change, loaders, callers)
        if any(
            writer in helpers or not reached_from(writer).isdisjoint(loaders)
            for writer in tasks.writers_of(change)
        )
        if program.assigns(data) or not program.assigns(change)  # ``lab.PATH = "mine.db"``
    ]


def may_be_mark(change: Change, tasks: Code, program: ProgramCode) -> bool:
    """Return whether a change may be a mark, and not a setting as from ``configure(5)``."""
    writers = tasks.writers_of(change)
    is_of_trial = not (any(map(program.calls, writers)) or program.assigns(change))
    return bool(writers) and (is_of_trial or _is_tested(change, callers_of(writers, tasks)))


def is_loaded_data(change: Change) -> bool:
    """Return whether an object has replaced a blank or an empty container."""
    was_empty = is_blank(change.old) or (type(change.old) in (dict, list) and not change.old)
    return change.place != ALL and was_empty and type(change.value) not in ATOMS


def by_name(changes: Iterable[Change], tasks: Code) -> Iterable[Change]:
    """Return one change for each variable, and for each key that the tasks name.

    The many entries of a memo all lead to the same code.
    """
    return {(k.label, k.place[1] in tasks.by_word and k.place): k for k in changes}.values()


def is_loaded_on_demand(data: Change, changes: Collection[Change], tasks: Code) -> bool:
    """Return whether each function that uses `data` seems to load it if that is needed.

    It is then no fault if an engine lacks the data after a task, which may not have needed it.
    """
    callers = callers_of(tasks.writers_of(data), tasks)
    return callers.issuperset(tasks.users_of(data)) and _has_tested_mark(data, changes, tasks)


def is_loaded_in_place(data: Change, changes: Collection[Change], tasks: Code) -> bool:
    """Return whether a change inside a container is a loader's data, and not part of a memo."""
    if data.place == ALL:  # ``if not TABLE: load()``
        source = source_of(callers_of(tasks.writers_of(data), tasks))
        test = rf"(not|if) (\w+\.)*{re.escape(data.names[-1])}:"
        return not data.old and re.search(test, source) is not None
    key = data.place[1]  # ``TABLES["flux"] = np.load(path)``
    if key not in tasks.by_word or not (is_blank(data.old) or is_loaded_data(data)):
        return False
    # No result depends on ``STATE["loaded_at"] = time.time()``.
    is_used = type(data.value) not in ATOMS or source_of(tasks.by_word[key]).count(key) > 1
    return is_used and _has_tested_mark(data, changes, tasks)


def is_singleton(data: Change, changes: Collection[Change], tasks: Code) -> bool:
    """Return whether tasks build a variable only while it is None, and so keep the first value.

    With a mark beside it, as in ``if _model is None or _name != name``, they choose their own.
    """
    if not (is_variable(data) and data.old is None):
        return False
    callers = Code(callers_of(tasks.writers_of(data), tasks))
    others = (k for k in by_name(changes, tasks) if k.label != data.label)
    return _is_tested(data, callers.functions) and not any(map(callers.writers_of, others))


def _has_tested_mark(data: Change, changes: Collection[Change], tasks: Code) -> bool:
    loaders = Code(tasks.writers_of(data))
    callers = callers_of(loaders.functions, tasks)
    marks = filter(loaders.writers_of, by_name(changes, tasks))
    return bool(callers) and any(_is_tested(mark, callers) for mark in marks)


def callers_of(loaders: list[FunctionType], tasks: Code) -> set[FunctionType]:
    """Return the loaders, and the functions that name one."""
    naming = (tasks.by_word.get(called_name_of(loader), ()) for loader in loaders)
    return {*loaders}.union(*naming)


def called_name_of(function: FunctionType) -> str:
    """Return the name by which code calls a function; for a constructor, that of its class."""
    *outer, name = function.__qualname__.split(".")
    return outer[-1] if outer and name in CONSTRUCTORS else name


def _names_data(
    change: Change, loaders: list[FunctionType], callers: set[FunctionType]
) -> bool:
    """Return whether a variable is compared with a loader's argument: ``if _name != name``.

    With any other test, as in ``load(_path or DEFAULT)``, tasks need the program's value.
    """
    name, source = _pattern_of(change), source_of(callers)
    other = r"""([\w."'/-]+)"""
    pairs = re.findall(rf"{name} [!=]= {other}|{other} [!=]= {name}", source)
    called = "|".join(re.escape(called_name_of(loader)) for loader in loaders)
    arguments = " ".join(re.findall(rf"\b(?:{called})\((.*)", source))
    return not {*re.findall(other, arguments)}.isdisjoint(map("".join, pairs))


def _pattern_of(change: Change) -> str:
    name = rf"\b(?:\w+\.)*{re.escape(change.names[-1])}\b"
    if not is_variable(change):  # ``key not in _memo``, or ``STATE["table"] is None``
        name += rf"(?:\[.{re.escape(str(change.place[1]))}.\])?"
    return name + r"(?![.\[(])"


def _is_tested(change: Change, functions: Iterable[FunctionType]) -> bool:
    """Return whether the source has a test such as ``if not _ready`` or ``_table is None``."""
    name = _pattern_of(change)
    test = re.compile(rf"(not|not in|[!=]=) {name}|{name} (is|or|[!=]=) |if (\S+ in )?{name}:")
    return test.search(source_of(functions)) is not None
