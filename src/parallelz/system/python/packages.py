"""Lists the installed packages by the names of their folders of metadata.

Every engine does that when it starts. `importlib.metadata` would open a file for each package.

What ``module load`` adds to ``PYTHONPATH`` often has no metadata. Its folder then stands for
its version.
"""

from __future__ import annotations

import contextlib
import functools
import os
import re
import sys
from collections.abc import Iterator, Mapping
from importlib.machinery import all_suffixes

FROM_FOLDER = "from "
"""Begins the version of a package without metadata."""

_METADATA = re.compile(r"([\w.-]+?)-(\d[\w.!+]*)(?:-py[\w.-]+)?\.(?:dist|egg)-info", re.ASCII)
_UNNUMBERED = re.compile(r"([\w.-]+)\.egg-info", re.ASCII)
_VERSION = re.compile(rb"(?m)^Version: *([\w.!+-]+)")


def package_listing() -> str:
    """Return a line with the name and version of each package installed on `sys.path`.

    Processes with the same packages get the same text.
    """
    lines: list[str] = []
    for folder in sys.path:
        with contextlib.suppress(OSError, TypeError, ValueError):
            if folder:  # the working directory may have very many files
                lines += map(" ".join, _packages_in(folder))
    return "\n".join(lines)


def _packages_in(folder: str) -> Iterator[tuple[str, str]]:
    """Yield the names and versions of the packages in a folder of `sys.path`.

    In an absolute folder from ``PYTHONPATH``, each module is also yielded, with the folder's
    path as its version.
    """
    entries = os.listdir(folder)
    for entry in entries:
        if entry.endswith("-info") and (found := _described_by(folder, entry)):
            yield found
    if folder in _added_folders():
        version = FROM_FOLDER + ascii(os.path.realpath(folder))
        yield from ((name, version) for name in _modules_among(folder, entries))


def _described_by(folder: str, entry: str) -> tuple[str, str] | None:
    """Return the package name and version that an entry of a `sys.path` folder stands for.

    For example, ``six-1.16.0.dist-info`` gives ``("six", "1.16.0")``. Return None if the entry
    is not the metadata of a package.
    """
    if found := _METADATA.fullmatch(entry):
        return found[1], found[2]
    if found := _UNNUMBERED.fullmatch(entry):  # as some packages of Debian have
        path = os.path.join(folder, entry, "PKG-INFO")
        with contextlib.suppress(OSError), open(path, "rb") as file:
            if version := _VERSION.search(file.read()):
                return found[1], version[1].decode()
    return None


@functools.cache
def _added_folders() -> frozenset[str]:
    """Return the absolute folders in ``PYTHONPATH``; relative ones hold the user's project."""
    folders = os.environ.get("PYTHONPATH", "").split(os.pathsep)
    return frozenset(map(os.path.normpath, filter(os.path.isabs, folders)))


def _modules_among(folder: str, entries: list[str]) -> Iterator[str]:
    suffixes = all_suffixes()
    for entry in entries:
        name, dot, rest = entry.partition(".")
        if name.isidentifier() and (
            dot + rest in suffixes
            or (not dot and os.path.exists(os.path.join(folder, name, "__init__.py")))
        ):
            yield name


@functools.cache
def first_package_listing() -> str:
    """Return the installed packages as of the first call, even after an upgrade.

    Modules that were imported earlier keep running their old version.
    """
    return package_listing()


@functools.lru_cache(maxsize=16)
def versions_in(listing: str) -> Mapping[str, str]:
    r"""Return the version of each distribution. As with imports, the first on the path counts.

    >>> versions_in("Foo_Bar 2.0\nfoo_bar 1.0\nsix 1.16.0")
    {'foo-bar': '2.0', 'six': '1.16.0'}
    """
    versions: dict[str, str] = {}
    for line in listing.splitlines():
        name, _, version = line.partition(" ")
        versions.setdefault(canonical_name(name), version)
    return versions


def canonical_name(distribution: str) -> str:
    """Return the name of a distribution as package indexes write it, such as "foo-bar"."""
    return re.sub(r"[-_.]+", "-", distribution).lower()
