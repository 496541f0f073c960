"""Decides whose results a version may take over, and says how the two differ.

An *edit* is a difference that the user may accept: in code, in the versions of Python and of
packages, or in a config that has only grown. Options, defaults and other values always count.
"""

from __future__ import annotations

import functools
import itertools
import marshal
from collections.abc import Iterable, Iterator
from typing import Literal

from parallelz.cache.versions import (
    ARGUMENTS,
    BOUND,
    VERSION_OF,
    Version,
    brief_list,
    differences,
)
from parallelz.ids import digest_of

WORD_LENGTH = 10

# How labels begin; `serialize.fingerprints.functions` makes them.
_DEFAULTS = "a default argument of "
_CODE = ("the code of ", "the module ", "the class ", "an annotation ", "a docstring")
_SET_UPS = ("the input ", "the setting ")  # which the keys of releases up to 0.13 lack
_USED_BY_CODE = (  # what an edit may begin or cease to use
    *_CODE,
    *_SET_UPS,
    *("the global variable ", "the variable ", "the attribute ", VERSION_OF, _DEFAULTS),
    *("an attribute of ", "a member of ", "the schema of "),
)
_PYTHON, _SEED, _WORKERS = f"{VERSION_OF}Python", "the seed", "the kind of workers"

_Change = Literal["new", "gone", "axis", "other"]


def word_for(before: bytes, now: bytes) -> str:
    """Return the value of ``accept=`` for the edit between the versions with these digests."""
    return digest_of([before, now]).hex()[:WORD_LENGTH]


def python_of(version: Version) -> str:
    """Return the version of Python, or "". Releases up to 0.12 have stored only its digest."""
    known = version.more.get("made_with", {}).get("Python")
    return known or _pythons().get(version.parts.get(_PYTHON, b""), "")


@functools.cache
def _pythons() -> dict[bytes, str]:
    ends = [*map(str, range(40)), *(f"0{k}{n}" for k in ("a", "b", "rc") for n in range(1, 8))]
    texts = (f"3.{minor}.{end}" for minor, end in itertools.product(range(10, 20), ends))
    return {digest_of([marshal.dumps((f"cpython {k}",), 2)]): k for k in texts}


def made_with_text(version: Version) -> str:
    """Return a text such as "Python 3.14.8, numpy 2.4.6, seed 1"."""
    made_with = version.more.get("made_with") or {"Python": python_of(version)}
    return ", ".join(f"{name} {each}" for name, each in made_with.items() if each)


def edits_among(versions: Iterable[Version], now: Version) -> Iterator[Version]:
    """Yield the versions whose results may be accepted, given all with the latest used first.

    Of other minor versions of Python, only the first counts, since all would look the same.
    """
    has_other_python = False
    for each in versions:
        is_other = _is_other_python(each, now)
        if is_edit(each, now) and not (is_other and has_other_python):
            has_other_python |= is_other
            yield each


def is_edit(before: Version, now: Version) -> bool:
    """Return whether two versions differ, but only in what the user may accept."""
    if _reads_same(before, now):
        return True
    if _is_other_python(before, now):  # equal code and values have other digests there
        return all(before.parts.get(k) == now.parts.get(k) for k in (_SEED, _WORKERS))
    changed = {*_changed(before, now)}
    for label in before.defaults.keys() & now.defaults.keys():
        old, new = before.defaults[label], now.defaults[label]
        if old.keys() != new.keys() and all(old[k] == new[k] for k in old.keys() & new.keys()):
            changed.discard(_DEFAULTS + label)
    grown = {k for k in changed if _kinds_of_changes(before, now, k) <= {"new", "axis"}}
    has_new_set_up = any(k.startswith(_SET_UPS) for k in now.parts.keys() - before.parts.keys())
    return (
        (bool(changed) or has_new_set_up)
        and all(label.startswith((*_CODE, VERSION_OF)) for label in changed - grown)
        and all(k.startswith(_USED_BY_CODE) for k in before.parts.keys() ^ now.parts.keys())
    )


def has_other_versions(before: Version, now: Version) -> bool:
    """Return whether Python or a package differs, which may give equal items other keys."""
    return any(label.startswith(VERSION_OF) for label in _changed(before, now))


def distance(before: Version, now: Version) -> int:
    """Return in how many things two versions differ, as far as their digests can tell."""
    if _has_other_workers(before, now):  # which hash options and values in other ways
        return 1 + sum(label.startswith("the code of ") for label in _changed(before, now))
    return len(differences(before.parts, now.parts))


def edit_text(before: Version, now: Version) -> str:
    """Say how two versions differ, as exactly as their records allow."""
    if _has_other_workers(before, now):
        kind = "threads" if _WORKERS in before.parts else "processes"
        return f"its results were computed by {kind}, and threads and processes share none"
    changed = _changed(before, now)
    changed.sort(key=lambda label: label.startswith(VERSION_OF))
    unshared = [k for k in now.parts if k not in before.parts]
    is_edited = any(label.startswith(_CODE) for label in changed)  # which explains such losses
    lost = (k for k in before.parts if k not in now.parts)
    unshared += (k for k in lost if not (is_edited and k.startswith(_USED_BY_CODE)))
    if is_other_python := _is_other_python(before, now):
        changed = [k for k in changed if k != _PYTHON and not k.startswith(_CODE)]
        unshared = [k for k in unshared if not k.startswith(_USED_BY_CODE)]
    texts = [text for label in changed for text in _texts_of(before, now, label)]
    texts += (f"{k} is {'new' if k in now.parts else 'no longer used'}" for k in unshared)
    if not is_other_python:
        return brief_list(texts)
    start = f"Python is {python_of(now)}, not {python_of(before)}"
    return ", ".join([f"{start}, so edits of your code cannot be seen", *texts])


def _texts_of(before: Version, now: Version, label: str) -> list[str]:
    if label.startswith(VERSION_OF):
        name = label.removeprefix(VERSION_OF)
        old, new = (
            python_of(each) if label == _PYTHON else each.more.get("made_with", {}).get(name)
            for each in (before, now)
        )
        if old and new and old != new:
            return [f"{name} is {new}, not {old}"]
    texts = _texts_of_entries(before, now, label)
    if label == BOUND and (arguments := _texts_of_entries(before, now, ARGUMENTS)):
        texts = [*arguments, *(each for each in texts if not each.startswith(BOUND))]
    return texts or [f"{label} has changed"]


def _texts_of_entries(before: Version, now: Version, label: str) -> list[str]:
    changes = _changes_of_entries(before, now, label)
    if "gone" in changes.values() or not changes.keys() <= now.names.keys():
        return []
    return [_text_of_entry(*now.names[k], change) for k, change in changes.items()]


def _text_of_entry(config: str, path: str, change: _Change) -> str:
    if change != "new":
        return f"{config}{path} has changed"
    return f"{config} has the new entry {path}" if path else f"{config} is new"


def _changed(before: Version, now: Version) -> list[str]:
    return [k for k, digest in now.parts.items() if before.parts.get(k, digest) != digest]


def _has_other_workers(before: Version, now: Version) -> bool:
    return before.parts.get(_WORKERS) != now.parts.get(_WORKERS)


def _is_other_python(before: Version, now: Version) -> bool:
    """Return whether two versions are known to have other minor versions of Python."""
    if before.parts.get(_PYTHON) == now.parts.get(_PYTHON):
        return False
    old, new = python_of(before), python_of(now)
    return bool(old and new) and old.split(".")[:2] != new.split(".")[:2]


def _reads_same(before: Version, now: Version) -> bool:
    reads = now.more.get("reads")
    return bool(reads) and before.more.get("reads") == reads and before.digest != now.digest


def _changes_of_entries(before: Version, now: Version, label: str) -> dict[str, _Change]:
    """Return how the entries of a config differ, by id; nothing if they cannot tell that."""
    old, new = (each.more.get("entries", {}).get(label, {}) for each in (before, now))
    common = [k for k in old if k in new]
    if not (old and new) or common != [k for k in new if k in old]:  # code can see the order
        return {}
    axes = {*before.more.get("axes", ())} & {*now.more.get("axes", ())}
    found: dict[str, _Change] = {k: "gone" for k in old if k not in new}
    for entry_id, digest in new.items():
        if entry_id not in old:
            found[entry_id] = "new"
        elif old[entry_id] != digest:
            found[entry_id] = "axis" if entry_id in axes else "other"
    return found


def _kinds_of_changes(before: Version, now: Version, label: str) -> set[_Change]:
    return {*_changes_of_entries(before, now, label).values()} or {"other"}
