"""Imports the classes of launchers when they are needed."""

from __future__ import annotations

import pkgutil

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
    paths = [*ENGINE_LAUNCHERS.items(), *CONTROLLER_LAUNCHERS.items()]
    launchers = [(name, pkgutil.resolve_name(path)) for name, path in paths]
    return {each.section(): (name, each.Options) for name, each in launchers if each.Options}
