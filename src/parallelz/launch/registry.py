"""Imports the classes of launchers when they are needed."""

from __future__ import annotations

import importlib
from collections.abc import Mapping
from typing import Any, Protocol

import msgspec

from parallelz.controller.options import ControllerOptions
from parallelz.engine.options import EngineOptions
from parallelz.launch.cluster_file import ChangingFacts
from parallelz.launch.launcher import (
    EngineSet,
    LaunchedController,
    LaunchedFacts,
    Place,
)
from parallelz.launch.names import (
    CONTROLLER_LAUNCHERS,
    ENGINE_LAUNCHERS,
    to_controller_launcher,
    to_engine_launcher,
)


class EngineLauncher(Protocol):
    """The interface of the class of a launcher for engines."""

    def needs_network(self, launcher_options: Mapping[str, Any]) -> bool:
        """Return whether the controller must listen for other hosts."""
        ...

    def default_count(self, launcher_options: Mapping[str, Any]) -> int:
        """Return the default number of engines."""
        ...

    def __call__(
        self,
        place: Place,
        n: int,
        *,
        set_id: str,
        options: EngineOptions,
        launcher_options: Mapping[str, Any],
    ) -> EngineSet:
        """Create a set of engines without starting it; raise ClusterError for bad options."""
        ...

    def from_facts(self, facts: LaunchedFacts, place: Place, *, set_id: str) -> EngineSet:
        """Return the engines that another process has started, even if they have ended."""
        ...


class ControllerLauncher(Protocol):
    """The interface of the class of a launcher for controllers.

    Attributes
    ----------
    makes_files
        Whether the started process writes the connection files. If not, they exist before.
    """

    makes_files: bool

    def check(self, launcher_options: Mapping[str, Any]) -> None:
        """Raise ClusterError if these options are invalid."""
        ...

    def needs_network(self, launcher_options: Mapping[str, Any]) -> bool:
        """Return whether the controller must listen for other hosts in any case."""
        ...

    def __call__(
        self,
        place: Place,
        options: ControllerOptions,
        *,
        launcher_options: Mapping[str, Any],
        changing_facts: ChangingFacts,
    ) -> LaunchedController:
        """Create a controller without starting it."""
        ...

    def from_facts(self, facts: LaunchedFacts, place: Place) -> LaunchedController:
        """Return a controller that another process has started, even if it has ended."""
        ...


def engine_launcher(name: str) -> EngineLauncher:
    """Return the class for a short name such as ``local``.

    Raises
    ------
    ClusterError
        If there is no such launcher. The message lists the names.
    """
    launcher: EngineLauncher = _imported(to_engine_launcher(name), ENGINE_LAUNCHERS)
    return launcher


def controller_launcher(name: str) -> ControllerLauncher:
    """The same as `engine_launcher`, for controllers."""
    launcher: ControllerLauncher = _imported(to_controller_launcher(name), CONTROLLER_LAUNCHERS)
    return launcher


def _imported(name: str, launchers: Mapping[str, str]) -> Any:  # noqa: ANN401 - a class
    module, _, attribute = launchers[name].partition(":")
    return getattr(importlib.import_module(module), attribute)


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
            options = getattr(_imported(name, launchers), "Options", None)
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
