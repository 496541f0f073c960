"""The state of code that a task may load by name, as `pickle` and entry points do.

No key can cover such code, because only a run shows which it is. So engines report its labels,
and the notes of a result have the digests that these labels had when the call was made.
"""

from __future__ import annotations

import sys
from itertools import chain

from parallelz.ids import digest_of
from parallelz.serialize.fingerprints.values import PLAIN_TYPES, plain_bytes
from parallelz.serialize.modules import user_modules
from parallelz.serialize.modules.script import script_texts

OF_SCRIPT, SOURCE_OF, VARIABLES_OF = "your script's ", "the module ", "a variable of "
"""How labels begin. They are stored."""

ENTRY_POINT = OF_SCRIPT + "code"
"""The label for an import of the script, which does not show what is taken from it."""


def states_of_modules() -> dict[str, bytes]:
    """Return digests of the user's modules, and of the plain values that the script may set."""
    sources = user_modules.current().sources
    words = {*chain(*map(user_modules.words_in, script_texts()))} if sources else set()
    states: dict[str, bytes] = {}
    for name, source in sources.items():
        states[SOURCE_OF + name] = source.digest
        names = getattr(sys.modules.get(name), "__dict__", {})
        named = (word for word in sorted(words & names.keys()) if not word.startswith("__"))
        if values := {word: names[word] for word in named if _is_plain(names[word])}:
            states[VARIABLES_OF + name] = digest_of([plain_bytes(values)])
    return states


def _is_plain(value: object) -> bool:
    if type(value) is dict:
        value = [*value, *value.values()]
    items = value if type(value) is list or type(value) is tuple else [value]
    return PLAIN_TYPES.issuperset(map(type, items))
