"""Tells from the names in a version's folder which logs count, how far, and in which order.

::

    <stem>.log                               the version's own results
    from-<origin>-<stem>_<size>_<batch>.log  accepted results, which `origin` has computed
    same-<origin>-<stem>__<batch>.log        those that release 0.13 took from a smaller grid
    <batch>.pending, <batch>.dropped         while this exists, that batch does not count

An accepted log may be a link to one that the earlier code still appends to. Nobody has accepted
those later results, so only `size` bytes count. Releases up to 0.12 wrote no size and no batch.
"""

from __future__ import annotations

import os
import re
from collections.abc import Mapping
from typing import NamedTuple

ACCEPTED, SAME, OWN = _KINDS = "from", "same", ""
PENDING, DROPPED = ".pending", ".dropped"

_TAKEN = re.compile(r"(from|same)-([0-9a-f]{32})-([0-9a-z]+)(?:_([0-9]*)_([0-9a-f]+))?\.log")


class Log(NamedTuple):
    """A file with records, of which the first `nbytes` count."""

    name: str
    how: str  # `ACCEPTED`, `SAME` or `OWN`
    origin: bytes  # the digest of the version that has computed the results
    stem: str
    nbytes: int
    written_s: float

    def name_in(self, batch: str) -> str:
        """Return its name in a version that accepts it."""
        stem = re.sub("[^0-9a-z]", "", self.stem) or "0"
        return f"{ACCEPTED}-{self.origin.hex()}-{stem}_{self.nbytes}_{batch}.log"


def logs_among(statuses: Mapping[str, os.stat_result], digest: bytes) -> list[Log]:
    """Return the logs of the version `digest`, given its files; later ones take precedence."""
    unfinished = {k.partition(".")[0] for k in statuses if k.endswith((PENDING, DROPPED))}
    longest: dict[tuple[bytes, str], Log] = {}  # two programs may have taken the same log
    for name in sorted(statuses):
        nbytes, written_s = statuses[name].st_size, statuses[name].st_mtime
        if taken := _TAKEN.fullmatch(name):
            how, origin, stem, size, batch = taken.groups()
            if batch in unfinished:
                continue
            nbytes = min(nbytes, int(size or nbytes))
            log = Log(name, how, bytes.fromhex(origin), stem, nbytes, written_s)
        elif name.endswith(".log"):
            log = Log(name, OWN, digest, name.removesuffix(".log"), nbytes, written_s)
        else:
            continue
        if nbytes >= longest.get((log.origin, log.stem), log).nbytes:
            longest[log.origin, log.stem] = log
    return sorted(longest.values(), key=lambda log: (_KINDS.index(log.how), log.written_s))
