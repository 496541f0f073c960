"""Reads one item from the memory of a pickled array, without numpy."""

from __future__ import annotations

import struct
from collections.abc import Buffer

_FORMATS = {
    "b1": "?",
    **dict(zip(["i1", "i2", "i4", "i8", "u1", "u2", "u4", "u8"], "bhiqBHIQ", strict=True)),
    **dict(zip(["f2", "f4", "f8", "c8", "c16"], "efdFD", strict=True)),
}


def item_of_array(
    memory: Buffer, dtype: str, shape: tuple[int, ...], order: str, index: int
) -> object:
    """Return ``array[index].tolist()``. `dtype` is a name such as ``"<f8"`` or ``"<U5"``.

    Raises
    ------
    LookupError
        Unless it has that item, at most two dimensions, and numbers or strings.
    """
    if len(shape) > 2 or index >= shape[0]:
        raise IndexError(index)
    if len(shape) == 1:
        return _element(memory, dtype, index)
    rows, columns = shape
    first, step = (index, rows) if order == "F" else (index * columns, 1)
    return [_element(memory, dtype, first + column * step) for column in range(columns)]


def _element(memory: Buffer, dtype: str, place: int) -> object:
    byte_order = ">" if dtype[0] == ">" else "<"
    kind = dtype[1:]
    code = f"{4 * int(kind[1:])}s" if kind[0] == "U" else _FORMATS[kind]
    layout = struct.Struct(byte_order + code)
    (value,) = layout.unpack_from(memory, place * layout.size)
    if kind[0] == "U":
        return value.decode("utf-32-be" if byte_order == ">" else "utf-32-le").rstrip("\0")
    return value
