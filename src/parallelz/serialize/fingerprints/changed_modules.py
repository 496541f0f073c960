"""What the changes to the user's modules add to the keys of a map.

Fingerprints cover most of these values already. But views, and maps before 0.6.0, run without
the changes, so their results must have other keys.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from functools import cache

from parallelz.errors import CannotCache
from parallelz.ids import digest_of
from parallelz.serialize.fingerprints.calls import digest_of_parts
from parallelz.serialize.fingerprints.found_by_name import VARIABLES_OF
from parallelz.serialize.fingerprints.functions import Fingerprint
from parallelz.serialize.fingerprints.values import ValueHasher
from parallelz.system.imports.places import ALL, Absent
from parallelz.system.imports.snapshots import Change


def digests_of(
    changes: Iterable[Change], is_read: Callable[[Change], bool]
) -> tuple[dict[str, bytes], dict[str, bytes]]:
    """Return parts for the function's key, and states for the code that tasks load by name."""
    parts: dict[str, bytes] = {}
    states: dict[str, bytes] = {}
    name_of = cache(lambda code: digest_of_parts(Fingerprint(code).parts).hex())
    for change in changes:
        is_set = change.place == ALL and issubclass(type(change.node.value), set)
        value = {*change.value} if is_set else ... if change.value is Absent else change.value
        try:
            hasher = ValueHasher(name_of)
            digest = hasher.digest((change.path, value), change.label, is_lenient=True)
        except CannotCache:  # the fingerprint refuses it, too, if the function reads it
            digest = b""
        add_digests(states, {VARIABLES_OF + change.module: digest})
        if is_read(change):
            add_digests(parts, {f"your change to {change.label}": digest})
    return parts, states


def add_digests(digests: dict[str, bytes], more: dict[str, bytes]) -> None:
    """Make the digest of each label cover a further one."""
    for label, digest in more.items():
        digests[label] = digest_of([digests.get(label, b""), digest])
