"""A pickle prefix that preloads classes and functions into the memo."""

from __future__ import annotations

import pickle
from collections.abc import Iterable

_START = b"\x80\x05" + pickle.BININT  # followed by the length of the prefix, and POP
_START_BYTES = len(_START) + 4 + len(pickle.POP)


def prefix_of(pickles: Iterable[bytes]) -> bytes:
    """Return a prefix that numbers the objects from 0. Their pickles must not use the memo."""
    body = b"".join(
        each.removesuffix(pickle.STOP) + pickle.BINPUT + bytes([number]) + pickle.POP
        for number, each in enumerate(pickles)
    )
    return _START + (_START_BYTES + len(body)).to_bytes(4, "little") + pickle.POP + body


def prefix_in(data: bytes) -> bytes:
    """Return the prefix of a pickle, which is empty if it has none."""
    if not data.startswith(_START):
        return b""
    return data[: int.from_bytes(data[len(_START) :][:4], "little")]


def without_unused(data: bytes) -> bytes:
    """Return a pickle whose prefix has None for all that the rest does not refer to."""
    import pickletools

    prefix = prefix_in(data)
    if not prefix:
        return data
    rest = data[len(prefix) :]
    used = {number for code, number, _ in pickletools.genops(rest) if code.name == "BINGET"}
    pickles, start = [], _START_BYTES
    for code, number, end in pickletools.genops(prefix + pickle.STOP):
        if code.name == "BINPUT" and end is not None:
            pickles.append((prefix[start:end] if number in used else pickle.NONE) + pickle.STOP)
            start = end + len(pickle.BINPUT + b"0" + pickle.POP)
    return prefix_of(pickles) + rest
