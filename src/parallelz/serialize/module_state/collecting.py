"""Recognizes the variables in which a view's tasks count or collect, after a reset or a trial.

Each engine must start from the value of its import there, or the user would gather the
program's own items once from each engine.
"""

from __future__ import annotations

import re

from parallelz.serialize.bytecode import facts_of
from parallelz.serialize.module_state.assignments import Code, is_variable, source_of
from parallelz.serialize.module_state.program_code import ProgramCode
from parallelz.serialize.module_state.reads import named_parts_of
from parallelz.serialize.modules.user_modules import is_own
from parallelz.system.imports.places import COLLECTIONS, ITEM, is_same
from parallelz.system.imports.snapshots import Change, Gone

# What follows the name of the container.
_KEY = r"\[(?:[^\[\]]|\[[^\]]*\])*\]"
_COUNTING = rf"{_KEY} *[-+]="
_COUNTING_BY_COMPUTED_KEY = rf"""(?!\[["']\w*["']\]){_COUNTING}"""
_ADDING = rf"\.(?:add|append|extend|update)\(|{_KEY} *[-+]?=(?!=)"


def is_collection(change: Change, tasks: Code, program: ProgramCode) -> bool:
    """Return whether a change only resets such a variable, or stems from a trial call."""
    old, new = change.old, change.value
    if change.place[0] == ITEM and type(new) in (int, float):
        return _is_count_of_trial(change, tasks, program)
    if not is_variable(change) or old is new or not tasks.reads(change):
        return False
    if type(old) is type(new) and is_own(type(new).__module__):  # ``stats = Stats()``
        return not program.assigns(change) and _differs_in_tallies(old, new, tasks, program)
    if not (old is Gone or type(old) is type(new)):
        return False
    if type(old) is dict and old and not new.keys() <= old.keys():
        return False  # ``counts[key] += 1`` needs the program's keys
    source = source_of(tasks.users_of(change))
    if not _is_only_followed_by(change.names[-1], _ADDING, source):
        return False
    if not issubclass(type(new), (dict, *COLLECTIONS)) and _uses_result(change, source):
        return False  # ``return series.add(x)`` only reads
    if type(new) is dict and new and not old and re.search(r"\] *[-+]=|\]\.", source):
        return False  # the same after ``lab.counts = dict.fromkeys(names, 0)``
    return program.has_tried_tasks or (issubclass(type(new), list | dict | set) and not new)


def is_only_added_to(change: Change, tasks: Code) -> bool:
    """Return whether the tasks never read a variable, as with ``self.problems.append(x)``."""
    source = source_of(tasks.users_of(change))
    return _is_only_followed_by(change.names[-1], rf" *[-+]=|{_ADDING}", source)


def _is_count_of_trial(change: Change, tasks: Code, program: ProgramCode) -> bool:
    """Return whether a trial call has run ``counts[key] += 1``."""
    name, users = str(change.node.path[-1][1]), tasks.users_of(change)
    source = source_of(users)
    if not re.search(_mention_of(name) + _COUNTING, source):
        return False
    if program.assigns(change) or not program.has_tried_tasks:
        return False
    # One of them may read it under another name: ``from config import GRID as G``.
    if all(_is_only_followed_by(name, _COUNTING, source_of([user])) for user in users):
        return True
    # After ``lab.train(data)``, the tasks need the weights that they also update.
    is_used = program.mentions(change.names[-1]) or any(map(program.calls, users))
    # ``STATE["calls"] += 1`` may stand beside settings.
    return not is_used and bool(
        re.search(_mention_of(name) + _COUNTING_BY_COMPUTED_KEY, source)
    )


def _uses_result(change: Change, source: str) -> bool:
    """Return whether a method of the variable is called anywhere but at a statement's start."""
    heads = re.findall(rf"(.*){_mention_of(change.names[-1])}\.", source)
    return not all(re.fullmatch(r"\s*((def|if|else|for)\b.*: )?[\w.]*", k) for k in heads)


def _mention_of(name: str) -> str:
    return rf"""\b{re.escape(name)}\b(?:["']\])?"""


def _is_only_followed_by(name: str, pattern: str, source: str) -> bool:
    source = re.sub(r"\bglobal [\w, ]*", "", source)
    count = len(re.findall(f"{_mention_of(name)}(?={pattern})", source))
    return 0 < count == len(re.findall(_mention_of(name), source))


def _differs_in_tallies(old: object, new: object, tasks: Code, program: ProgramCode) -> bool:
    """Return whether a new object differs from the import's only by a trial's counts."""
    before, now = named_parts_of(old), named_parts_of(new)
    differing = {name for name in before | now if not is_same(before.get(name), now.get(name))}
    if not (differing and program.has_tried_tasks):
        return False
    others = (each for each in tasks.functions if each.__name__ != "__init__")
    source = source_of(
        k for k in others if not differing.isdisjoint(facts_of(k.__code__).words)
    )
    return all(_is_only_followed_by(name, rf" *[-+]=|{_ADDING}", source) for name in differing)
