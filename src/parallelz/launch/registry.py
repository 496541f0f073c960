"""Imports the classes of launchers when they are needed."""

from __future__ import annotations

import pkgutil
from collections.abc import Mapping

import msgspec

from parallelz.launch.launcher import EngineSet, LaunchedController
from parallelz.launch.names import (
    CONTROLLER_LAUNCHERS,
    ENGINE_LAUNCHERS,
    to_controller_launcher,
    to_engine_launcher,
)


def engine_launcher(name: str) -> type[EngineSet]:
    """Return the class for a short name such as ``local``.

    Raises
    ------
    ClusterError
        If there is no such launcher. The message lists the names.
    """
    launcher: type[EngineSet] = pkgutil.resolve_name(ENGINE_LAUNCHERS[to_engine_launcher(name)])
    return launcher


def controller_launcher(name: str) -> type[LaunchedController]:
    """The same as `engine_launcher`, for controllers."""
    launcher: type[LaunchedController] = pkgutil.resolve_name(
        CONTROLLER_LAUNCHERS[to_controller_launcher(name)]
    )
    return launcher


def launcher_sections() -> dict[str, tuple[str, type[msgspec.Struct]]]:
    """Return all launchers that have options, by the names of their configuration sections.

    Returns
    -------
    dict
        Such as ``{"Slurm": ("slurm", BatchOptions)}``. The call imports all launchers.
    """
    sections: dict[str, tuple[str, type[msgspec.Struct]]] = {}
    for launchers in (ENGINE_LAUNCHERS, CONTROLLER_LAUNCHERS):
        for name in launchers:
            options = pkgutil.resolve_name(launchers[name]).Options
            if options is not None:
                sections[_section(name, launchers)] = (name, options)
    return sections


def section_of(launcher: str) -> str:
    """Return the name of a launcher's section in configuration files, "" if unknown."""
    return _section(launcher, ENGINE_LAUNCHERS)


def section_of_controller(launcher: str) -> str:
    """The same as `section_of`, for controllers."""
    return _section(launcher, CONTROLLER_LAUNCHERS)


def _section(launcher: str, launchers: Mapping[str, str]) -> str:
    return launchers.get(launcher, "").partition(":")[2].removesuffix("Engines")
