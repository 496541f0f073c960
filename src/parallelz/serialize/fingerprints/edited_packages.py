"""Finds the files in a ``--target`` folder that are not what their ``RECORD`` says.

pip skips a folder that exists, but still lists its files. So the user's ``utils/`` may pass for
that of a dependency, whose version says nothing about edits. A patched library is similar.
"""

from __future__ import annotations

import base64
import contextlib
import functools
import hashlib
import os
import sys
from importlib.machinery import ModuleSpec
from pathlib import Path

from parallelz.serialize.modules.files import find_module
from parallelz.system.imports import places
from parallelz.system.imports.installations import listing_of, targets

_EDIT = "parallelz_edit"  # of a spec; the module runs what its file had at first


def edits_behind(name: str) -> dict[str, str]:
    """Return the digests of the edited files that a package may run, by their relative names.

    These are its own files, and those that the program has imported from any target.
    """
    prefixes = tuple(os.path.join(each, "") for each in targets())
    if not prefixes or name in sys.stdlib_module_names:
        return {}
    package = _spec_of(sys.modules[name]) if name in sys.modules else find_module(name, {})
    if package is None:
        return {}
    places_of_package = (package.origin or "", *(package.submodule_search_locations or ()))
    if not any(each.startswith(prefixes) for each in places_of_package):
        return {}
    edits = {}
    for module in sys.modules.copy().values():
        if (spec := _spec_of(module)) and str(spec.origin).startswith(prefixes):
            if _EDIT not in vars(spec):
                vars(spec)[_EDIT] = _edit_of(str(spec.origin))
            edits[str(spec.origin)] = vars(spec)[_EDIT]
    for file in _sources_of(package):  # tasks may import them
        if file.startswith(prefixes) and file not in edits:
            edits[file] = _edit_of(file)
    return dict(filter(None, edits.values()))


def _spec_of(module: object) -> ModuleSpec | None:
    spec = places.instance_dict_of(module).get("__spec__")
    return spec if type(spec) is ModuleSpec else None


def _sources_of(package: ModuleSpec) -> list[str]:
    listing = listing_of(package.origin) if package.origin else None
    if package.submodule_search_locations is None or (listing and listing.is_large_library):
        return [str(package.origin)]
    folders = package.submodule_search_locations
    walked = (each for folder in folders for each in os.walk(folder))
    return [os.path.join(at, k) for at, _, names in walked for k in names if k.endswith(".py")]


def _edit_of(file: str) -> tuple[str, str] | None:
    """Return the relative name and digest of an edited file; None for any other."""
    if not file.endswith(".py") or (listing := listing_of(file)) is None:
        return None
    with contextlib.suppress(OSError):
        status = os.stat(file)
        if status.st_size != listing.size or status.st_mtime_ns > listing.written_ns:
            digest = _digest_of(file, status.st_size, status.st_mtime_ns, status.st_ctime_ns)
            if os.path.normcase(f"{listing.name},sha256={digest},") not in listing.record:
                return listing.name, digest
    return None


@functools.lru_cache(maxsize=16384)
def _digest_of(file: str, *_stamp: int) -> str:
    """Return the digest of a file as a ``RECORD`` has it."""
    digest = hashlib.sha256(Path(file).read_bytes()).digest()
    return base64.urlsafe_b64encode(digest).decode().rstrip("=")
