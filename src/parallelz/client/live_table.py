"""A table for notebooks that shows live what the engines do, with buttons. Needs anywidget."""

from __future__ import annotations

import itertools
import threading
from pathlib import Path
from queue import Empty, SimpleQueue
from typing import Any

import anywidget
import traitlets

from parallelz.client import engines
from parallelz.client.wire.connection import Connection
from parallelz.client.wire.queries import OverviewPoller
from parallelz.errors import ClientClosed, ClusterError, ParallelzError
from parallelz.protocol.answers import EngineLoad, Overview
from parallelz.protocol.messages import InterruptEngines
from parallelz.protocol.states import queued_at, task_counts
from parallelz.safe_strings import counted, span_text

PERIOD_S = 1.0
ANSWER_TIMEOUT_S = 3.0
RESEND_POLLS_COUNT = 5
"""After this many polls, send the state even if it is unchanged, because a browser that is
still loading the table, or that was opened again, may have missed it."""

ENGINES_COUNT_MAX = 50


class LiveTable(anywidget.AnyWidget):  # type: ignore[misc]
    """Shows the engines and the running and waiting tasks, until it or its client is closed.

    A separate thread polls the controller and handles the buttons, because the kernel's main
    thread may be running a cell.
    """

    _esm = Path(__file__).with_suffix(".js")
    shown: Any = traitlets.Dict({"text": "asking the controller", "engines": []}).tag(sync=True)

    def __init__(self, connection: Connection) -> None:
        super().__init__()
        self._connection = connection
        self._orders: SimpleQueue[dict[str, Any] | None] = SimpleQueue()  # None: end
        self.on_msg(lambda _, content, __: self._orders.put(content))
        threading.Thread(target=self._watch, name="parallelz-table", daemon=True).start()

    def close(self) -> None:
        """Remove the table of engines from the notebook, and stop polling the controller."""
        self._orders.put(None)
        super().close()

    def _watch(self) -> None:
        poller = OverviewPoller(self._connection)
        trouble = ""  # with the last order
        for number in itertools.count(1):
            if number % RESEND_POLLS_COUNT == 0:
                self.send_state("shown")
            try:
                overview = poller.poll(ANSWER_TIMEOUT_S)
            except (ClientClosed, ClusterError) as error:
                self.shown = {"text": str(error), "engines": []}
                return
            if overview is None:
                self.shown = {**self.shown, "text": "the controller does not answer"}
            else:
                self.shown = {
                    "text": _summary(overview) + trouble,
                    "engines": [_texts(load) for load in overview.engines[:ENGINES_COUNT_MAX]],
                }
            try:
                order = self._orders.get(timeout=PERIOD_S)
            except Empty:
                continue
            if order is None:
                return
            trouble = self._obey(order)

    def _obey(self, order: dict[str, Any]) -> str:
        """Interrupt or restart an engine, because the user has clicked its button.

        Return an error text to append to the table's summary line, or "" if it worked.
        """
        targets = [int(order["engine"])]
        try:
            if order["action"] == "interrupt":
                engines.order(self._connection, InterruptEngines, targets)
            elif order["action"] == "restart":
                engines.shutdown(
                    self._connection, targets, restart=True, hub=False, waits=False
                )
        except (ParallelzError, IndexError) as error:
            return f". {order['action']} failed: {error}"
        return ""


def _summary(overview: Overview) -> str:
    loads = overview.engines
    counts = task_counts(overview)
    more = f" (the first {ENGINES_COUNT_MAX})" if len(loads) > ENGINES_COUNT_MAX else ""
    tasks = f"{counts.running:,} running, {counts.queued:,} queued, {counts.waiting:,} waiting"
    return f"{counted(len(loads), 'engine')}{more}; tasks: {tasks}"


def _texts(load: EngineLoad) -> list[str]:
    return [
        str(load.engine_id),
        load.host,
        load.state,
        load.function or load.task,
        span_text(load.for_s) if load.task else "",
        str(queued_at(load) or ""),
        f"{load.ended_count:,}",
    ]
