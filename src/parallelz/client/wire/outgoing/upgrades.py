"""Finds packages that were upgraded after this program had imported them."""

from __future__ import annotations

import os
import sys
from types import ModuleType

from parallelz.system.imports.installations import may_name_site_folder
from parallelz.system.processes.pids import own_start_s
from parallelz.system.python.packages import first_package_listing, package_listing, versions_in

_listings: dict[str, str] = {}  # by module: what was installed when it was first seen here


def outdated_versions() -> dict[str, str]:
    """Return the versions of imported packages that have since been replaced on disk.

    The keys are the names of the distributions, and the values are the versions that this
    program still runs.

    After a ``pip install -U`` in a running notebook, for example, new engines import the new
    version while this program keeps the old one. The user must be warned of that, although the
    installed packages agree.
    """
    modules = {
        name: vars(module)
        for name, module in sys.modules.copy().items()
        if "." not in name and type(module) is ModuleType  # a lazy one would be loaded
    }
    started_s, found = own_start_s(), {}
    new = [
        k for k in modules if _is_installed_since(str(modules[k].get("__file__")), started_s)
    ]
    listing = package_listing() if new else first_package_listing()
    _listings.update(dict.fromkeys(modules.keys() - _listings.keys(), listing))
    for name in new:
        from parallelz.serialize.fingerprints.environment import distribution_of

        package, running = distribution_of(name), modules[name].get("__version__")
        if not (isinstance(running, str) and running[:1].isdigit()):
            running = versions_in(_listings[name]).get(package)
        installed = versions_in(listing).get(package)
        if running and installed and not is_same_release(running, installed):
            found[package] = str(running)
    return found


def is_same_release(one: str, other: str) -> bool:
    """Return whether versions agree, although a module may state fewer parts than its metadata.

    >>> is_same_release("4.8.0+cpu", "4.8.0.76"), is_same_release("1.1", "1.10")
    (True, False)
    """
    first, second = (each.partition("+")[0].split(".")[:3] for each in (one, other))
    return first == second


def _is_installed_since(file: str, since_s: float) -> bool:
    try:
        return may_name_site_folder(file) and os.stat(file).st_ctime > since_s
    except OSError:
        return False
