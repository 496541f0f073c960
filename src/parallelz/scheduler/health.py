"""Finds the engines and hosts on which a function keeps failing although it works elsewhere.

A failure is a *strike* against a place once its task has succeeded elsewhere, so a function
that fails everywhere blames nobody. A success clears the place. After more strikes in a row
than chance explains, the place is *set aside* for that function, for longer and longer periods.

An engine that fails at once would use up a retry of every waiting task before the first strike
is known. So it pauses, without a warning, while several of its failures await their retries.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Iterator

from parallelz.ids import EngineId, SessionId
from parallelz.protocol.messages import EngineInfo
from parallelz.safe_strings import clip
from parallelz.scheduler.batch import Batch, Failure
from parallelz.scheduler.events import Warn
from parallelz.structures.lru import LRU

STRIKES_MIN = 3
CHANCE_MAX = 1e-6  # that a healthy engine gets so many strikes in a row
PENDING_COUNT_MAX = 3
PAUSE_MIN_S = 1.0
ASIDE_MIN_S = 10.0
PAUSE_MAX_S = 600.0
FUNCTIONS_COUNT_MAX = 256
ERROR_LENGTH_MAX = 300

EngineOrHost = EngineId | str
"""An engine, or a `PeerInfo.host_id`."""


class Record:
    """The failures of a function on one engine or host since it last succeeded there."""

    def __init__(self, name: str) -> None:
        self.name = name
        self.error = ""  # the latest
        self.engine_ids: set[EngineId] = set()  # on which it failed
        self.failed_count = 0
        self.pending_count = 0  # failures whose retries have not ended
        self.strike_count = 0
        self.is_aside = False  # also while it is tried again
        self.pause_s = 0.0
        self.until_s = 0.0  # it gets no tasks of the function before this time

    def pause(self, least_s: float, now_s: float) -> None:
        """Keep the function's tasks off this engine or host for twice as long as last time.

        The pause lasts at least `least_s` seconds, and at most `PAUSE_MAX_S`.
        """
        self.pause_s = min(max(2 * self.pause_s, least_s), PAUSE_MAX_S)
        self.until_s = now_s + self.pause_s


class Records:
    """The failures of one function, by engine and by host.

    The successes are counted, too.
    """

    def __init__(self) -> None:
        self.by_place: dict[EngineOrHost, Record] = {}
        self.ok_count = 0
        self.chance_count = 0  # failures on engines on which it succeeded afterwards
        self.warned: set[tuple[EngineOrHost, SessionId]] = set()

    def is_beyond_chance(self, record: Record) -> bool:
        """Return whether an engine or host fails a function too often for mere bad luck.

        Only failures of tasks that then succeeded elsewhere count.
        """
        rate = (self.chance_count + 0.1) / (self.chance_count + self.ok_count + 1)
        return record.strike_count >= STRIKES_MIN and rate**record.strike_count < CHANCE_MAX


class Health:
    """Finds the engines and hosts on which a function keeps failing, and pauses it there.

    Parameters
    ----------
    engine_count_of
        Returns how many engines a host has.

    Attributes
    ----------
    due_s
        When `paused` will return something else; -inf: it does now.
    """

    def __init__(self, engine_count_of: Callable[[str], int]) -> None:
        self._engine_count_of = engine_count_of
        self.by_function: LRU[str, Records] = LRU(FUNCTIONS_COUNT_MAX)
        self.due_s = math.inf

    def fail(
        self, function: str, task: Batch, engine: EngineInfo, error: str, now_s: float
    ) -> None:
        """Record that an attempt at a task has failed on an engine, with the text `error`.

        The failure is added to the task, so that its retry goes elsewhere.
        """
        records = self.by_function.get(function)
        if records is None:
            if not task.retries_left:
                return
            records = Records()
            self.by_function.put(function, records)
        self._settle(records, task)
        failure = Failure(engine.engine_id, engine.peer.host_id)
        earlier = [each for each in task.failures if each != failure]
        task.failures = (*earlier, failure)
        host = engine.peer.host
        names: dict[EngineOrHost, str] = {
            failure.engine_id: f"engine {engine.engine_id} on {host}",
            failure.host_id: f"host {host}",
        }
        for place, name in names.items():
            record = records.by_place.setdefault(place, Record(name))
            record.error = clip(error, ERROR_LENGTH_MAX)
            record.engine_ids.add(engine.engine_id)
            record.failed_count += 1
            if place == engine.engine_id and task.retries_left and not earlier:
                record.pending_count += 1
            is_suspect = record.is_aside or record.pending_count >= PENDING_COUNT_MAX
            if is_suspect and record.until_s <= now_s:
                record.pause(PAUSE_MIN_S, now_s)
                self.due_s = -math.inf

    def succeed(
        self, function: str, batch: Batch, engine: EngineInfo, now_s: float
    ) -> list[Warn]:
        """Record that tasks have succeeded, which blames the engines on which they had failed.

        Return a warning for each engine or host that is now set aside.
        """
        records = self.by_function.get(function)
        if records is None:
            return []
        self._settle(records, batch)
        records.ok_count += batch.count
        for place in (engine.engine_id, engine.peer.host_id):
            if (cleared := records.by_place.pop(place, None)) is not None:
                records.chance_count += cleared.failed_count * (place == engine.engine_id)
                self.due_s = -math.inf if cleared.until_s else self.due_s
        warnings: list[Warn] = []
        for place, record in self._struck(records, batch):
            if not record.is_aside:
                record.is_aside = True
                record.pause(ASIDE_MIN_S, now_s)
                self.due_s = -math.inf
            if (place, batch.session_id) not in records.warned:
                records.warned.add((place, batch.session_id))
                text = (
                    f"{record.name} is set aside for {name_in(function)}, because"
                    f" {record.strike_count} tasks failed there and then succeeded elsewhere."
                    f" It is tried again later. The last error there was {record.error}"
                )
                warnings.append(Warn(batch.session_id, text))
        return warnings

    def _settle(self, records: Records, task: Batch) -> None:
        """Stop counting a task's first failure as pending, because its retry has ended."""
        if len(task.failures) != 1:
            return
        record = records.by_place.get(task.failures[0].engine_id)
        if record is not None and record.pending_count:
            record.pending_count -= 1
            is_cleared = record.pending_count < PENDING_COUNT_MAX and not record.is_aside
            if is_cleared and record.until_s:
                record.until_s = record.pause_s = 0.0
                self.due_s = -math.inf

    def _struck(self, records: Records, task: Batch) -> Iterator[tuple[EngineOrHost, Record]]:
        """Blame the engines and hosts on which a task had failed before it succeeded.

        Yield those that are now blamed more often than chance explains, each with its failures.
        """
        for failure in task.failures:
            host = records.by_place.get(failure.host_id)
            engine = records.by_place.get(failure.engine_id)
            for record in filter(None, (host, engine)):
                record.strike_count = min(record.strike_count + 1, record.failed_count)
            most_count = max(self._engine_count_of(failure.host_id) // 2, 1)
            is_widespread = host is not None and len(host.engine_ids) > most_count
            if host is not None and is_widespread and records.is_beyond_chance(host):
                yield failure.host_id, host
            elif engine is not None and records.is_beyond_chance(engine):
                yield failure.engine_id, engine

    def forget(self, engine_id: EngineId) -> None:
        """Drop the counts of task failures on an engine that has left the cluster.

        Those of its host remain, because the other engines there may have the same fault.
        """
        for records in self.by_function.values():
            records.by_place.pop(engine_id, None)

    def paused(self, now_s: float) -> dict[str, dict[EngineOrHost, Record]]:
        """Return the engines and hosts that get no tasks of a function now, by function.

        This also sets `due_s` to the time when the first of these pauses ends.
        """
        found: dict[str, dict[EngineOrHost, Record]] = {}
        self.due_s = math.inf
        for function, records in self.by_function.items():
            for place, record in records.by_place.items():
                if record.until_s > now_s:
                    found.setdefault(function, {})[place] = record
                    self.due_s = min(self.due_s, record.until_s)
        return found


def key_of(name: str, batch: Batch) -> str:
    """Return the key under which the failures of a batch's function are counted.

    It is the function's `name`, because the digest changes with the captured variables. Only
    for a lambda or a function without a name does it include the digest.
    """
    return name if name and "<lambda>" not in name else f"{name}\n{batch.digest.hex()}"


def name_in(key: str) -> str:
    return key.partition("\n")[0] or "a function"
