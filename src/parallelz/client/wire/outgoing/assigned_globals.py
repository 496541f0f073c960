"""Decides which globals the engines reset to the program's values before a `parallelz.map`.

An engine keeps a global that a task has assigned, as by ``global rate; rate = 3``, and ignores
the value that later functions bring. But each map must see the script's variables as they are
when it begins. So it names the globals that its tasks, or those of earlier maps, may assign.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Set

_PLACEHOLDER_TYPES = (bool, int, float, str, tuple, list, dict, set)


def _is_empty(value: object) -> bool:
    """Return whether a value is a zero or an empty built-in container."""
    return type(value) in _PLACEHOLDER_TYPES and not value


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
        # By name: the zero or empty container that the script had at that map, or else None.
        self._of_earlier_maps: dict[str, object] = {}
        self._of_this_map: dict[str, object] = {}

    def begin_map(self) -> None:
        """Count all that was assigned so far as the work of earlier maps."""
        self._of_earlier_maps |= self._of_this_map
        self._of_this_map = {}

    def to_reset(self, assigned: Set[str], script: Mapping[str, object]) -> set[str]:
        """Return the globals to reset for a map, and remember those that it has `assigned`."""
        if assigned and not self._of_this_map:
            self.map_count += 1
        for name in assigned:
            value = script.get(name)
            self._of_this_map[name] = value if _is_empty(value) else None
        earlier = self._of_earlier_maps
        # Tasks that load a global at its first use need not repeat that for each map.
        own = {name for name in assigned if name in script or name not in earlier}
        return own | {name for name in earlier if not self._is_kept(name, script.get(name))}

    def _is_kept(self, name: str, value: object) -> bool:
        """Return whether engines keep what an earlier map has assigned, instead of `value`.

        That is a guess: while the script still has ``table = None`` or ``table = {}``, the
        earlier map has probably loaded the table for this one.
        """
        is_placeholder = value is self._of_earlier_maps[name] and _is_empty(value)
        return value is None or is_placeholder or self._is_set_on_engines(name)
