"""Creates the views that the methods of `Client` return or call."""

from __future__ import annotations

from parallelz.client.engines import Targets, is_all, resolve
from parallelz.client.views.balanced import LoadBalancedView
from parallelz.client.views.direct import BroadcastView, DirectView
from parallelz.client.views.view import Owner, View

_Chosen = int | list[int] | None  # engine ids; None: all engines at the time of each call


class ViewCache:
    """The views of `Client.view`: one for each choice of engines."""

    def __init__(self) -> None:
        self._views: dict[object, DirectView | LoadBalancedView] = {}

    def get(
        self, client: Owner, targets: Targets, *, balanced: bool | None
    ) -> DirectView | LoadBalancedView:
        """Return the view of these engines, creating it on first use."""
        is_balanced = targets is None if balanced is None else balanced
        chosen = _chosen(client, targets)
        key = (is_balanced, tuple(chosen) if isinstance(chosen, list) else chosen)
        found = self._views.get(key)
        if found is None:
            make = balanced_view if is_balanced else direct_view
            found = self._views.setdefault(key, make(client, chosen))
        return found

    def set_block(self, *, block: bool) -> None:
        """Replace the views with copies, so that those already handed out do not change."""
        self._views = {key: view.with_flags(block=block) for key, view in self._views.items()}


def direct_view(client: Owner, targets: Targets) -> DirectView:
    """Return a new direct view."""
    chosen = _chosen(client, targets)
    return DirectView(client, "all" if chosen is None else chosen)


def balanced_view(client: Owner, targets: Targets) -> LoadBalancedView:
    """Return a new load-balanced view."""
    chosen = _chosen(client, targets)
    return LoadBalancedView(client, [chosen] if isinstance(chosen, int) else chosen)


def broadcast_view(client: Owner, targets: Targets) -> BroadcastView:
    """Return a new broadcast view of engines that exist now."""
    chosen = resolve(client.connection, targets)
    return BroadcastView(client, [chosen] if isinstance(chosen, int) else chosen)


def with_dependencies(view: View, **conditions: object) -> View:
    """Return the view with `after`, `follow` and `timeout` set, unless they are None."""
    given = {name: value for name, value in conditions.items() if value is not None}
    if not given:
        return view
    if not isinstance(view, LoadBalancedView):
        raise ValueError(
            "after, follow and timeout are for balanced calls only: give"
            " balanced=True or no targets"
        )
    return view.with_flags(**given)


def _chosen(client: Owner, targets: Targets) -> _Chosen:
    return None if is_all(targets) else resolve(client.connection, targets)
