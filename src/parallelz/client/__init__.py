"""The user's side: a client, its views of engines, and results.

Read `client` first: it has everything that a `Client` can do. Its methods, and those of the
views in `views`, call functions of a connection: `engines`, `tasks`, `history`, `resubmission`
and `state`. What comes back is in `results`. `wire` has the connection itself, which sends
calls and receives answers. `maps`, `cache`, `saved`, `actors`, `executors`, `view_pool`,
`sidecars` and `performance` each hold one feature. `magics` has ``%px`` and its relatives for
IPython. `interop` is for other libraries, and nothing here needs it.

The names below work as ``from parallelz import client; client.Client()``. Each is imported at
its first use.
"""

from __future__ import annotations

import importlib

_VIEWS = ("BroadcastView", "DirectView", "LoadBalancedView")
_RESULTS = ("AsyncHubResult", "AsyncMapResult", "AsyncResult")
_NAMES = ("Client", "View", *_VIEWS, *_RESULTS)


def __getattr__(name: str) -> object:
    package = importlib.import_module("parallelz")
    if name not in _NAMES and name not in package.__all__:
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    # Older programs use errors and decorators from here, such as `client.CompositeError`.
    home = importlib.import_module(f"{__name__}.views.view") if name == "View" else package
    value: object = getattr(home, name)
    globals()[name] = value
    return value


def __dir__() -> list[str]:
    return sorted({*globals(), *_NAMES})
