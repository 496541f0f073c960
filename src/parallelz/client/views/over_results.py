"""Maps and reductions over the results of other tasks, which then need not come here first."""

from __future__ import annotations

from collections.abc import Iterable, Sequence

from parallelz.client.results.async_result import AsyncResult
from parallelz.client.results.map_results import AsyncMapResult
from parallelz.client.wire.connection import Connection


def as_results(
    connection: Connection, sequences: Sequence[Iterable[object]]
) -> list[Iterable[object]] | None:
    """Return the sequences, with each map split into its tasks, if tasks should go to the data.

    Return None if no sequence consists of results, or all engines are on the controller's host.
    Then it is faster to wait for the values here and send them in slices.
    """
    if not any(isinstance(each, AsyncMapResult) or _has_results(each) for each in sequences):
        return None
    engines = connection.ledger.engines.values()
    if all(engine.peer.host_id == connection.info.host_id for engine in engines):
        return None
    results = [
        each.split() if isinstance(each, AsyncMapResult) and each.is_worth_splitting() else each
        for each in sequences
    ]
    return results if any(map(_has_results, results)) else None


def _has_results(sequence: object) -> bool:
    is_list = isinstance(sequence, list | tuple)
    return is_list and bool(sequence) and isinstance(sequence[0], AsyncResult)  # type: ignore[index]
