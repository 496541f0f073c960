"""What the engines of a cached call add to its keys, and which state of theirs is refused."""

from __future__ import annotations

import itertools
from collections.abc import Collection, Mapping, Sequence
from types import FunctionType, ModuleType
from typing import Any, NamedTuple

from parallelz.cache.files import FileSource
from parallelz.cache.storage import shelf_name
from parallelz.errors import CannotCache
from parallelz.serialize.by_value.writers import assigned_by_function
from parallelz.serialize.fingerprints.calls import digest_of_parts
from parallelz.serialize.fingerprints.engine_versions import EngineVersions
from parallelz.serialize.fingerprints.functions import Fingerprint
from parallelz.serialize.fingerprints.surplus import INITIALIZER
from parallelz.serialize.inputs import with_values
from parallelz.serialize.payload import Call
from parallelz.serialize.setups.engine_names import EngineNames


class Engines(NamedTuple):
    """All that the cache must know of the engines, which need not run yet.

    Attributes
    ----------
    versions
        Of their packages, by name.
    names
        The variables that were set on them, as by `push`.
    initializers
        Each with its arguments, and with the digest of the state in which engines have run it.
        That is empty if the program still has this state.
    """

    files: FileSource
    versions: Mapping[str, str]
    names: EngineNames
    initializers: Sequence[tuple[Any, Call, bytes]] = ()

    def sets_environment(self) -> bool:
        """Return whether the code of any initializer seems to use environment variables.

        If one may set variables, the engines' environment can differ from the program's, so the
        cache relies on the initializer's digest instead.
        """
        from parallelz.serialize.setups.slots import ENVIRONMENT_WORDS

        found = (with_values(Fingerprint, (f, call)) for f, call, _ in self.initializers)
        return any(each.words & ENVIRONMENT_WORDS for each in found)

    def parts_of_initializers(self, versions: EngineVersions) -> dict[str, bytes]:
        """Return a digest of each initializer and its arguments, by label, for the cache key.

        An initializer may change the settings of libraries, and thus the results. So results
        that were cached with another initializer must not be reused.
        """
        parts = {}
        for number, (function, call, earlier_state) in enumerate(self.initializers, 1):
            found = with_values(Fingerprint, (function, call))
            own = [each for code in found.functions for each in assigned_by_function(code)]
            _check_names(self.names, found, allowed={*itertools.chain(*own)})
            digest = digest_of_parts(versions.parts_of(found)) + earlier_state
            parts[f"{INITIALIZER}{number} ({shelf_name(function)})"] = digest
        return parts


def check_engines(names: EngineNames, found: Fingerprint) -> None:
    """Raise CannotCache if code reads a variable that may have been set on the engines.

    This program does not know the value of such a variable, so the cache key cannot cover it.
    """
    _check_names(names, found)
    for module, name in found.module_variables if names.mentioned else ():
        if _may_have_changed(names, module, name):
            raise CannotCache(
                f"it reads {module.__name__}.{name}, which code that you ran on the engines may"
                " have changed, so only they know its value. Pass it as an argument"
            )


def _check_names(names: EngineNames, found: Fingerprint, allowed: Collection[str] = ()) -> None:
    for name, reader in found.program_names.items():
        if name in allowed:
            continue
        if names.is_set(name):
            raise CannotCache(
                f"{reader} reads {name!r}, which you have set on the engines, so only they know"
                " its value. Pass it as an argument, or define it only in this program, after"
                " rc[:].clear()"
            )
        if name in found.missing:
            raise CannotCache(
                f"{reader} reads {name!r}, which this program does not define, so only the"
                " engines can have its value. Define it here, or pass it as an argument"
            )


def _may_have_changed(names: EngineNames, module: ModuleType, name: str) -> bool:
    """Return whether code that was run on the engines may have set `module.name`."""
    if name in names.written and module.__name__.rpartition(".")[2] in names.mentioned:
        return True
    called = (vars(module).get(word) for word in names.mentioned & vars(module).keys())
    return any(
        name in assigned
        for function in called
        if type(function) is FunctionType
        for assigned in assigned_by_function(function)
    )
