"""The options with which a controller starts."""

from __future__ import annotations

import msgspec

from parallelz.controller.limits import ControllerLimits
from parallelz.core.placement import SchedulerOptions
from parallelz.protocol.connection import Heartbeat
from parallelz.store.choice import HistoryOptions
from parallelz.transport.network import NetworkOptions


class ControllerOptions(msgspec.Struct, frozen=True, omit_defaults=True, rename="pascal"):
    """How a controller is started.

    Each field is a section of the configuration files. The options in it are declared in the
    package that uses them. Written as JSON, this looks like a configuration file.
    """

    network: NetworkOptions = msgspec.field(default=NetworkOptions(), name="Controller")
    history: HistoryOptions = HistoryOptions()
    scheduler: SchedulerOptions = SchedulerOptions()
    heartbeat: Heartbeat = Heartbeat()
    limits: ControllerLimits = ControllerLimits()


SECTIONS: dict[str, type[msgspec.Struct]] = {
    field.encode_name: field.type for field in msgspec.structs.fields(ControllerOptions)
}
"""The structs by their section names in configuration files."""
