"""Chooses the modules that are compared with their snapshots before and after an import.

An import may read or change any of the user's modules, so all are compared as a rule. That
takes quadratic time if one *place* of the program, such as a loop or a block of import
statements, imports thousands. So after `FULL_COUNT_MAX` imports from a place, these remain:

- the modules in which a comparison has found a change, such as a registry or the settings
- those that the previous import has loaded, because a loop may set up each plugin
- those that the new source names, and the nearest ones that their sources name
- all, if the new source looks modules up, as in ``sys.modules[name]``
"""

from __future__ import annotations

import sys
from functools import cache, lru_cache
from types import FrameType

from parallelz.system.imports.places import instance_dict_of
from parallelz.system.imports.snapshots import own_names

FULL_COUNT_MAX = 32
INDIRECT_COUNT_MAX = 32  # of the modules that count because another one names them

_LOOK_UPS = ({b"sys", b"modules"}, {b"import_module"}, {b"__import__"}, {b"__subclasses__"})
_WORDS_ONLY = bytes(k if k > 127 or chr(k).isalnum() or k == 95 else 32 for k in range(256))
_IN_IMPORT_STATEMENTS = (  # the first one starts the import
    *("IMPORT_NAME", "IMPORT_FROM", "LOAD_CONST", "LOAD_SMALL_INT", "LOAD_COMMON_CONSTANT"),
    *("STORE_NAME", "STORE_FAST", "POP_TOP", "SWAP", "EXTENDED_ARG", "CACHE"),
)

changed: set[str] = set()
"""The modules in which a comparison has found a change."""

_counts: dict[int, int] = {}  # of imports, by the hash of their place
_named_by: dict[bytes, dict[str, None]] = {}  # the modules, by the last part of their names
_inside: dict[str, dict[str, None]] = {}  # the modules, by each package around them


def add(name: str) -> None:
    """Note one of the user's modules."""
    package, _, last = name.rpartition(".")
    _named_by.setdefault(last.encode(errors="replace"), {})[name] = None
    while package:
        _inside.setdefault(package, {})[name] = None
        package = package.rpartition(".")[0]


def inside(package: str) -> list[str]:
    """Return the names of the user's modules in a package, at any depth."""
    return [*_inside.get(package, ())]


def is_one_of_many(frame: FrameType | None) -> bool:
    """Count an import by this frame; return whether its place has made many before."""
    steps: list[object] = []
    while frame is not None:
        code = frame.f_code
        if "importlib._bootstrap" not in code.co_filename:
            steps += code.co_filename, code.co_firstlineno, _position_of(frame)
        frame = frame.f_back
    place = hash((*steps,))
    count = _counts[place] = _counts.get(place, 0) + 1
    if count <= FULL_COUNT_MAX:
        _words_in.cache_clear()  # the user may have edited a file
    return count > FULL_COUNT_MAX


def _position_of(frame: FrameType) -> object:
    """Return a frame's line, or one value for all import statements that follow each other."""
    so_far = frame.f_code.co_code[: frame.f_lasti + 1 : 2]
    if not so_far.endswith(_import_instructions()[:1]):
        return frame.f_lineno
    return "block", len(so_far.rstrip(_import_instructions()))


@cache
def _import_instructions() -> bytes:
    from opcode import opmap

    return bytes(opmap[name] for name in _IN_IMPORT_STATEMENTS if name in opmap)


def near(name: str) -> list[str]:
    """Return the modules that the source of this one names, directly or through others."""
    if any(map(_words_of(name).issuperset, _LOOK_UPS)):
        return [*own_names]
    found = dict.fromkeys([name, *_named_in(name)])
    count_max = len(found) + INDIRECT_COUNT_MAX
    waiting = [*found][1:]
    for each in waiting:  # it grows meanwhile
        if len(found) >= count_max:
            break
        more = [other for other in _named_in(each) if other not in found]
        found.update(dict.fromkeys(more))
        waiting += more
    return waiting


def _named_in(name: str) -> list[str]:
    words = _words_of(name)
    named = [each for word in sorted(_named_by.keys() & words) for each in [*_named_by[word]]]
    # Many packages have a `utils`. A source outside the package names that, too.
    named = [each for each in named if _is_spelled(each, name, words)]
    package = name.rpartition(".")[0]  # for ``from . import SETTINGS``
    return [*named, package] if package else named


def _is_spelled(name: str, importer: str, words: frozenset[bytes]) -> bool:
    packages = importer.split(".")
    return all(k in packages or k.encode(errors="replace") in words for k in name.split("."))


def _words_of(name: str) -> frozenset[bytes]:
    return _words_in(instance_dict_of(sys.modules.get(name)).get("__file__"))


@lru_cache(maxsize=8 * INDIRECT_COUNT_MAX)
def _words_in(file: str | None) -> frozenset[bytes]:
    try:
        with open(file or "", "rb", buffering=0) as source:
            return frozenset(source.read().translate(_WORDS_ONLY).split())
    except OSError:
        return frozenset()
