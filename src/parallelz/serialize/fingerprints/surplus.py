"""The parts that the keys of 0.6.0 had and ours lack, so that its results can be found.

These are the versions of parallelz and of all that it requires, and most changes to modules. A
shelf lists the parts of its function, so it tells which values they had.
"""

from __future__ import annotations

from collections.abc import Mapping

from parallelz.serialize.fingerprints.environment import distributions_behind
from parallelz.serialize.fingerprints.functions import VERSION_OF

CHANGE_TO, ENGINES_VERSION_OF, INITIALIZER = (
    "your change to ",
    "the engines' version of ",
    "initializer ",
)
"""How labels begin. They are stored."""


def surplus_in(stored: Mapping[str, bytes]) -> dict[str, bytes]:
    """Return the digests of a stored function that keys of 0.6.0 had, but ours may lack.

    These are the changes to modules, and the versions of parallelz and of what it requires.

    `stored` has the hashes of all that a cached function depends on, by label. With the
    returned ones, the cache can rebuild the old keys, and so reuse the results that release
    0.6.0 has saved.
    """
    labels = {label for label in stored if label.startswith(CHANGE_TO)}
    if VERSION_OF + "parallelz" in stored:
        names = distributions_behind("parallelz")
        starts = (VERSION_OF, ENGINES_VERSION_OF)
        labels |= {start + name for start in starts for name in names} & stored.keys()
    return {label: stored[label] for label in labels}


def may_be_same(stored: Mapping[str, bytes], now: Mapping[str, bytes]) -> bool:
    """Return whether two functions' digests differ only in what keys of 0.6.0 had extra.

    `stored` are the digests of a cached function by label, and `now` those of the present one.

    If so, the results that release 0.6.0 has cached for the one may be valid for the other, and
    are worth looking up. The extra parts are versions of packages and changes to modules.
    """
    surplus = surplus_in(stored)
    differing = (k for k in stored.keys() | now.keys() if stored.get(k) != now.get(k))
    # The digest of an initializer covers versions, too.
    return all(k in surplus or k.startswith(INITIALIZER) for k in differing)


def versions_in(surplus: Mapping[str, bytes], *starts: str) -> dict[str, bytes]:
    """Select the digests of package versions that are needed to rebuild a cache key of 0.6.0.

    `surplus` has the parts, by label, that such keys had and ours lack. Those whose labels
    begin with one of `starts`, such as "the version of ", are returned.
    """
    return {label: digest for label, digest in surplus.items() if label.startswith(starts)}
