"""The hash seed of engines, which decides the order of sets."""

from __future__ import annotations

import os

HASH_SEED_VARIABLE = "PYTHONHASHSEED"
HASH_SEED = "20201"
"""All engines get one hash seed, so that sets of strings have one order on any cluster.

Seeded results depend on this number. It is unusual, to tell it from a user's choice.
"""


def has_default_hash_seed() -> bool:
    """Return whether PYTHONHASHSEED is the value that engines get if the user sets none.

    Only then do seeded tasks rebuild their sets of strings in a reproducible order. A user who
    has chosen a hash seed may rely on the order that it gives.
    """
    return os.environ.get(HASH_SEED_VARIABLE) == HASH_SEED
