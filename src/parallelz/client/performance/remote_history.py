"""Reads a history through its recorder, where no file can be read instead.

It has some methods of `store.interface.Store`. While the recorder answers, it writes nothing,
so ask for no more than necessary.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import cast

from parallelz.client.wire.connection import Connection
from parallelz.client.wire.queries import Record, ask_recorder
from parallelz.ids import Digest
from parallelz.store.interface import USUAL_ORDER, EngineChange, Page, RecordedRun, Span
from parallelz.store.restored import RestoredFunction
from parallelz.store.rows import PENDING, Row


class RemoteHistory:
    """Reads a running cluster's history of tasks over the client's connection.

    Every method raises `RemoteError` if the cluster has no history, or its database fails.
    """

    def __init__(self, connection: Connection) -> None:
        self._connection = connection

    def runs(self) -> list[RecordedRun]:
        """Return the recorded runs, one for each start of the cluster, the latest first."""
        return [RecordedRun(*row) for row in ask_recorder(self._connection, "runs", {})]

    def engine_changes(self, run: int | None = None) -> list[EngineChange]:
        """Return when each engine joined the cluster or, if it has left, when it left.

        `run` is the number of one life of the cluster, from start to stop; None means all runs.
        """
        rows = ask_recorder(self._connection, "engine_changes", {"run": run})
        return [EngineChange(*row) for row in rows]

    def functions(self, digests: Sequence[Digest]) -> list[RestoredFunction]:
        """Return the stored pickled functions that have these digests."""
        asked = {"digests": digests}
        found = ask_recorder(self._connection, "functions", asked, list[RestoredFunction])
        return cast("list[RestoredFunction]", found)

    def query(
        self,
        query: Mapping[str, object],
        keys: Sequence[str],
        *,
        order: Sequence[str] = USUAL_ORDER,
        limit: int | None = None,
        run: int | None = None,
    ) -> list[Record]:
        """Return the records of the tasks that match the filter `query`; see `Store.query`."""
        asked = {"query": query, "keys": keys, "order": order, "limit": limit, "run": run}
        return cast("list[Record]", ask_recorder(self._connection, "query", asked))

    def page(
        self,
        query: Mapping[str, object],
        keys: Sequence[str],
        run: int | None,
        rest: Span | None,
    ) -> Page:
        """Return one page of the records that match a query; see `Store.page`."""
        asked = {"query": query, "keys": keys, "run": run, "rest": rest}
        return cast("Page", ask_recorder(self._connection, "page", asked))


class RemoteEndedTasks:
    """Polls the history for the tasks that have ended, and returns each of them only once."""

    def __init__(
        self, history: RemoteHistory, run: RecordedRun, columns: Sequence[str], count_max: int
    ) -> None:
        self._history = history
        self._run = run
        self._columns = columns
        self._count_max = count_max
        self.has_skipped = False
        self._last_s = 0.0  # when the result of the last one arrived; 0: none was read
        self._seen: set[object] = set()  # the ids of those that arrived then

    def read(self) -> list[Row]:
        """Return the tasks that have ended since the last call, as rows, the oldest first.

        Each row has the chosen columns, and a call returns at most `count_max` rows. The first
        call returns the latest tasks, and sets `has_skipped` if there were more.
        """
        found = self._history.query(
            {"status": {"$ne": PENDING}, "received": {"$gte": self._last_s}},
            [*self._columns, "received"],
            order=["received" if self._last_s else "-received"],
            limit=self._count_max if self._last_s else self._count_max + 1,
            run=self._run.number,
        )
        if not self._last_s:
            self.has_skipped = len(found) > self._count_max
            found = found[: self._count_max][::-1]
        new = [record for record in found if record["msg_id"] not in self._seen]
        if new:
            last_s = new[-1]["received"]
            if last_s > self._last_s:
                self._last_s, self._seen = last_s, set()
            self._seen |= {r["msg_id"] for r in new if r["received"] == last_s}
        return [tuple(record[column] for column in self._columns) for record in new]
