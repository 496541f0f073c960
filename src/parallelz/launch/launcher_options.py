"""Checks the options of launchers."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, TypeVar

import msgspec

from parallelz.errors import ClusterError
from parallelz.options.values import nearest

T = TypeVar("T", bound=msgspec.Struct)


def to_options(options_type: type[T], given: Mapping[str, Any], launcher: str) -> T:
    """Convert options to the struct of a launcher.

    Numbers may be strings, as on a command line.

    Raises
    ------
    ClusterError
        If an option does not exist or its value is invalid. The message names it.
    """
    known = options_type.__struct_fields__
    for name in given:
        if name not in known:
            raise ClusterError(
                f"the launcher {launcher} has no option {name!r}; {nearest(name, known)}"
            )
    try:
        return msgspec.convert(dict(given), options_type, strict=False)
    except msgspec.ValidationError as error:
        why, _, where = str(error).partition(" - at `$.")
        name = where.rstrip("`")
        shown = f"={given[name]!r}" if name in given else ""
        raise ClusterError(
            f"the launcher {launcher} cannot use its option {name}{shown}: {why}"
        ) from None
