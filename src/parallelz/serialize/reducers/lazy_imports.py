"""Completes the lazy imports of Python 3.15, whose placeholders cannot be sent."""

from __future__ import annotations

import contextlib
import operator
import sys
import types
from collections.abc import Iterable, Set
from typing import Any

from parallelz.system.imports.places import LAZY_IMPORTS
from parallelz.system.imports.snapshots import own_names
from parallelz.system.signals.signal_errors import pass_on_signal_error


def resolve_imports(namespace: dict[str, Any], names: Iterable[str], words: Set[str]) -> None:
    """Perform the lazy imports that these variables stand for, as their first use would.

    Python 3.15's ``lazy import`` binds a placeholder, which cannot be sent with a function. It
    is replaced in `namespace` by the real object. A placeholder stays if its import fails,
    because the code may never get to use it.

    Parameters
    ----------
    words
        The attributes that the code uses, as ``dom`` after ``lazy import xml.dom``.
    """
    for name in names if LAZY_IMPORTS else ():
        value: Any = namespace.get(name)
        try:
            if type(value) in LAZY_IMPORTS:
                namespace[name] = value = value.resolve()
            if type(value) is types.ModuleType:
                _import_submodules(f"{value.__name__}.", words)
        except Exception as error:  # noqa: BLE001 - importing may raise anything
            pass_on_signal_error(error)


def resolve_attributes(value: Any, attributes: Iterable[str], words: Set[str]) -> None:  # noqa: ANN401
    """Perform the lazy imports along a name such as ``lab.io.load``, in the user's modules.

    A bare word is not enough there: ``options.gui`` must not run the lazy ``lab.gui``.
    """
    for name in attributes:
        if not is_own_module(value):
            return
        resolve_imports(vars(value), [name], words)
        value = vars(value).get(name)


def is_own_module(value: object) -> bool:
    return type(value) is types.ModuleType and value.__name__ in own_names


def _import_submodules(prefix: str, words: Set[str]) -> None:
    for name in list(getattr(sys, "lazy_modules", ())):
        if name.startswith(prefix) and words >= {*name.removeprefix(prefix).split(".")}:
            with contextlib.suppress(ImportError):  # names of ``lazy from`` are listed, too
                __import__(name)


def reduce_lazy_import(placeholder: Any) -> tuple[object, ...]:  # noqa: ANN401 - see `LAZY_IMPORTS`
    """Return a reduce value that sends the imported object in place of a lazy import."""
    return (operator.getitem, ((placeholder.resolve(),), 0))
