"""The state of code that a task may load by name, as `pickle` and entry points do.

No key can cover such code, because only a run shows which it is. So engines report its labels,
and the notes of a result have the digests that these labels had when the call was made.
"""

from __future__ import annotations

import sys
from collections.abc import Mapping, Set
from itertools import chain
from types import FunctionType, ModuleType

from parallelz.ids import digest_of
from parallelz.serialize.fingerprints.agreement import digest_of_part
from parallelz.serialize.modules import user_modules
from parallelz.serialize.modules.script import script_texts

OF_SCRIPT, SOURCE_OF, VARIABLES_OF = "your script's ", "the module ", "a variable of "
"""How labels begin. They are stored."""

ENTRY_POINT = OF_SCRIPT + "code"
"""The label for an import of the script, which does not show what is taken from it."""

_CODE = (FunctionType, type, ModuleType)


def settable_data() -> dict[str, dict[str, bytes]]:
    """Return digests of the data that the script may have set, by module and name.

    These are the variables of the user's modules whose names occur in the script's text.
    """
    sources = user_modules.current().sources
    words = {*chain(*map(user_modules.words_in, script_texts()))} if sources else set()
    return {name: digests for name in sources if (digests := digests_in(name, words))}


def digests_in(module: str, words: Set[str]) -> dict[str, bytes]:
    """Return digests of those variables of a module that have these names, and are no code."""
    names = getattr(sys.modules.get(module), "__dict__", {})
    return {
        word: digest_of_part(word, (word, names[word])) or b""
        for word in sorted(words & names.keys())
        if not (word.startswith("__") or issubclass(type(names[word]), _CODE))
    }


def states_of_modules(data: Mapping[str, Mapping[str, bytes]]) -> dict[str, bytes]:
    """Return digests of the source and the variables of the user's modules, by label.

    `data` is what `settable_data` returns.
    """
    sources = user_modules.current().sources
    return {
        **{SOURCE_OF + name: source.digest for name, source in sources.items()},
        **{VARIABLES_OF + name: digest_of([*each.values()]) for name, each in data.items()},
    }
