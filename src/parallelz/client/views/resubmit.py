"""Submits recorded tasks again, or completes a saved map with other flags of a view."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any

from parallelz.client import resubmission
from parallelz.client.results.async_result import AsyncResult
from parallelz.client.saved import completion, saving
from parallelz.client.tasks import Jobs
from parallelz.client.views.balanced import LoadBalancedView
from parallelz.client.views.flags import CONDITIONS, options_of
from parallelz.client.views.view import Owner
from parallelz.options.values import nearest
from parallelz.protocol.messages import TaskOptions

_FIELDS = {
    **{
        name: each.field
        for name, each in options_of(LoadBalancedView).items()
        if name != "keep"
    },
    **{name: name for name in CONDITIONS},
    "targets": "engine_ids",
}
"""The fields of `TaskOptions` by the flags that can change them."""


def resubmit(
    client: Owner,
    jobs: Jobs,
    function: Callable[..., object] | None,
    flags: Mapping[str, object],
) -> AsyncResult:
    """Submit recorded tasks again, or the items of a saved map that have no result."""
    connection = client.connection
    if (saved := saving.map_in(connection, jobs)) is not None:
        return completion.complete(connection, saved, function, _changed_options(client, flags))
    if function is not None or flags:
        raise TypeError(
            f"resubmit takes {next(iter(flags), 'function')}= only for a map with save_as."
            " For other tasks, call the function again"
        )
    return resubmission.resubmit(connection, jobs)


def _changed_options(client: Owner, flags: Mapping[str, object]) -> dict[str, Any]:
    """Check the flags of `Client.resubmit`, and return them as fields of `TaskOptions`."""
    for name in flags:
        if name not in _FIELDS:
            raise TypeError(f"resubmit cannot change {name!r}: {nearest(name, [*_FIELDS])}")
    given = client.load_balanced_view(**flags)._options() or TaskOptions()
    return {_FIELDS[name]: getattr(given, _FIELDS[name]) for name in flags}
