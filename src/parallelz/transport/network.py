"""Options for connections from other hosts."""

from __future__ import annotations

from typing import Annotated

import msgspec

from parallelz.options.option import Option
from parallelz.options.values import to_port


class NetworkOptions(msgspec.Struct, frozen=True, omit_defaults=True):
    """Ports and addresses: where a controller listens for engines and clients."""

    ip: Annotated[
        str | None,
        Option(
            'also listen on this address, for engines and clients on other hosts; "*" means all'
            " addresses. Connections from other hosts are always encrypted",
            default_means="this host only, or all addresses if the engines' launcher needs it",
            keyword="controller_ip",
            flags=("--ip",),
            metavar="ADDRESS",
        ),
    ] = None
    port: Annotated[
        int,
        Option(
            "port for connections from other hosts",
            to_port,
            default_means="any free port",
            keyword="controller_port",
            flags=("--port",),
            metavar="N",
        ),
    ] = 0
    location: Annotated[
        str,
        Option(
            "address at which other hosts reach this one, if it cannot find that out itself",
            default_means="all addresses of its network interfaces",
            keyword="controller_location",
            flags=("--location",),
            metavar="ADDRESS",
        ),
    ] = ""
    reuse: Annotated[
        bool,
        Option(
            "use the keys, the address and the port in the existing connection files again, and"
            " keep the files when the controller stops, so that copies on other hosts stay"
            " valid",
            keyword="controller_reuse",
            flags=("-r", "--reuse"),
        ),
    ] = False


THIS_HOST = NetworkOptions()
"""Only processes on this host can connect."""
