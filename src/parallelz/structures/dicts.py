"""The built-in types of dictionaries."""

from __future__ import annotations

import builtins

DICTS: tuple[type, ...] = (dict, getattr(builtins, "frozendict", dict))
"""Python 3.15 adds `frozendict`, which is no subclass of `dict`."""
