"""What type checkers read in place of `__init__.py`, which imports names when they are used."""

from parallelz.client.client import Client
from parallelz.client.results.async_result import AsyncResult
from parallelz.client.results.map_results import AsyncMapResult
from parallelz.client.results.recorded import AsyncHubResult
from parallelz.client.views.balanced import LoadBalancedView
from parallelz.client.views.direct import BroadcastView, DirectView
from parallelz.client.views.view import View

__all__ = [
    "AsyncHubResult",
    "AsyncMapResult",
    "AsyncResult",
    "BroadcastView",
    "Client",
    "DirectView",
    "LoadBalancedView",
    "View",
]
