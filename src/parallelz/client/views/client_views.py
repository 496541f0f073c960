"""The views through which a client's own methods, such as `Client.apply`, make their calls."""

from __future__ import annotations

from collections.abc import Mapping, Sequence

from parallelz.client import engines
from parallelz.client.engines import Targets
from parallelz.client.results.async_result import AsyncResult
from parallelz.client.views.balanced import LoadBalancedView
from parallelz.client.views.direct import DirectView
from parallelz.client.views.view import Owner, View
from parallelz.client.wire.outgoing.definitions import UserFunction
from parallelz.errors import is_parallelz_error

__tracebackhide__ = is_parallelz_error


class ClientViews:
    """Caches the views that a client's methods use, one for each choice of engines."""

    def __init__(self) -> None:
        self._views: dict[object, DirectView | LoadBalancedView] = {}

    def get(
        self, client: Owner, targets: Targets, *, balanced: bool | None
    ) -> DirectView | LoadBalancedView:
        """Return the client's cached view of the engines `targets`, and create it if needed."""
        is_balanced = targets is None if balanced is None else balanced
        chosen = (
            None if engines.is_all(targets) else engines.resolve(client.connection, targets)
        )
        key = (is_balanced, tuple(chosen) if isinstance(chosen, list) else chosen)
        if (found := self._views.get(key)) is not None:
            return found
        make = client.load_balanced_view if is_balanced else client.direct_view
        return self._views.setdefault(key, make(chosen))

    def set_block(self, *, block: bool) -> None:
        """Make the client's cached views follow a change of `Client.block`.

        The views are replaced by copies, so that those which the user already has do not
        change.
        """
        self._views = {key: view.with_flags(block=block) for key, view in self._views.items()}


def with_conditions(view: View, conditions: Mapping[str, object]) -> View:
    """Return a view with the ``after``, ``follow`` and ``timeout`` of one `Client.apply`."""
    if not view.balanced and any(each is not None for each in conditions.values()):
        raise ValueError(
            "after, follow and timeout are for balanced calls only: give"
            " balanced=True or no targets"
        )
    return view.marked(None, None, **conditions)


def apply_packed(
    view: View,
    f: UserFunction,
    args: Sequence[object] | None,
    kwargs: Mapping[str, object] | None,
    *,
    bound: bool,
) -> AsyncResult:
    """Submit ``f(*args, **kwargs)`` to a view, and return its result without waiting.

    If `bound`, `f` also gets the engine's namespace as its first argument.
    """
    if args is not None and not isinstance(args, tuple | list):
        raise TypeError(f"args must be tuple or list, not {type(args)}")
    if kwargs is not None and not isinstance(kwargs, Mapping):
        raise TypeError(f"kwargs must be dict, not {type(kwargs)}")
    call = view.apply_async_bound if bound else view.apply_async
    return call(f, *(args or ()), **(kwargs or {}))
