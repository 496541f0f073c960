"""Decides which globals the engines reset to the program's values before a `parallelz.map`.

An engine keeps a global that a task has assigned, as by ``global rate; rate = 3``, and ignores
the value that later functions bring. So each map names the globals that its tasks may assign,
and those that tasks of earlier maps may have assigned and the program has rebound since.
"""

from __future__ import annotations

import weakref
from collections.abc import Callable, Mapping, Set

_ABSENT, _REBOUND = object(), object()

_Reference = Callable[[], object]


def _reference_to(value: object) -> _Reference:
    """Return a reference that lets the program free an array or a model, as by ``del``."""
    try:
        weak = weakref.ref(value)
    except TypeError:  # such as a number or a list
        return lambda: value
    return lambda: _REBOUND if (found := weak()) is None else found


class AssignedGlobals:
    """A client's record of the globals that the tasks of its maps may have assigned.

    Parameters
    ----------
    is_set_on_engines
        Returns whether the user has set a global of that name there, as by a direct call.

    Attributes
    ----------
    map_count
        The number of maps that have assigned any, including the present one. An engine needs
        only one reset after each, so a loop of other maps need not send its function again.
    """

    def __init__(self, is_set_on_engines: Callable[[str], bool]) -> None:
        self.map_count = 0
        self._is_set_on_engines = is_set_on_engines
        # By name: the script's value at that map, until the program rebinds it.
        self._of_earlier_maps: dict[str, _Reference] = {}
        self._of_this_map: dict[str, _Reference] = {}

    def begin_map(self) -> None:
        """Count all that was assigned so far as the work of earlier maps."""
        self._of_earlier_maps |= self._of_this_map
        self._of_this_map = {}

    def to_reset(self, assigned: Set[str], script: Mapping[str, object]) -> set[str]:
        """Return the globals to reset for a map, and remember those that it has `assigned`."""
        if assigned and not self._of_this_map:
            self.map_count += 1
        for name in assigned:
            self._of_this_map[name] = _reference_to(script.get(name, _ABSENT))
        earlier = self._of_earlier_maps
        # Tasks that load a global at its first use need not repeat that for each map.
        own = {name for name in assigned if name in script or name not in earlier}
        return own | {
            name for name in self._rebound(script) if not self._is_set_on_engines(name)
        }

    def _rebound(self, script: Mapping[str, object]) -> list[str]:
        """Return the globals that the program has rebound since a map last assigned them.

        For the others, a task has made the latest assignment, as in the plain loop. It may have
        loaded a model for this map, while the script still has ``model = "unloaded"``.
        """
        earlier = self._of_earlier_maps
        names = [name for name in earlier if script.get(name, _ABSENT) is not earlier[name]()]
        earlier.update(dict.fromkeys(names, lambda: _REBOUND))  # even if the old value returns
        return names
