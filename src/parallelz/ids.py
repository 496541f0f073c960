"""The ids of tasks, engines, sessions and functions, as distinct types."""

from __future__ import annotations

import hashlib
from collections.abc import Iterable, Iterator, Sequence
from typing import NewType

TaskId = NewType("TaskId", str)
"""``<session>-<number>``, chosen by the client and never reused. Users call it msg_id."""

EngineId = NewType("EngineId", int)
"""A small number. It is never reused while the cluster exists."""

NOWHERE = EngineId(-1)
"""The engine id of a task that never ran."""

SessionId = NewType("SessionId", str)
"""One life of a peer: a client, an engine, a supervisor or the recorder."""

TaskSpan = tuple[SessionId, int, int]
"""Consecutive tasks: their client, the first number, and the one after the last."""

Digest = NewType("Digest", bytes)
"""The hash of a function's definition."""


DIGEST_SIZE = 16
PROGRAM_LENGTH = 4
"""How many characters the session ids of all clients of a program have in common."""


def digest_of(parts: Iterable[bytes | memoryview]) -> Digest:
    """Return a 16-byte hash of the concatenated `parts`, which identifies them by content.

    For a function's definition, the parts are its pickle followed by its buffers. Keys of
    stored results are made with it, too.
    """
    made = hashlib.blake2b(digest_size=DIGEST_SIZE)
    for part in parts:
        made.update(part)
    return Digest(made.digest())


def program_of(session_id: SessionId) -> str:
    """Return the id of a client's program, which the clients in its tasks share.

    Two programs rarely have the same, so use it only where confusing them does no harm.
    """
    return session_id[:PROGRAM_LENGTH]


def task_id_of(session_id: SessionId, number: int) -> TaskId:
    """Return the id of a task, ``<session>-<number>``, which users know as ``msg_id``.

    Each client can thus make unique ids without asking the controller.
    """
    return TaskId(f"{session_id}-{number}")


class TaskIds(Sequence[TaskId]):
    """A read-only sequence of the ids of one client's tasks, which builds each on demand."""

    def __init__(self, session_id: SessionId, numbers: Sequence[int]) -> None:
        self.session_id = session_id
        self.numbers = numbers

    def __len__(self) -> int:
        return len(self.numbers)

    def __getitem__(self, place: int) -> TaskId:  # type: ignore[override]
        return task_id_of(self.session_id, self.numbers[place])


def session_of(task_id: TaskId) -> SessionId:
    """Return the session of the client that submitted a task."""
    return SessionId(task_id.rpartition("-")[0])


def number_of(task_id: TaskId) -> int:
    """Return the number of a task, counted from 0 for each client.

    Raises
    ------
    ValueError
        If this is not the id of a task.
    """
    return int(task_id.rpartition("-")[2])


def parse_task_id(text: str) -> tuple[SessionId, int] | None:
    """Return the session and the number in a task id; None if it is not a task id."""
    session_id, _, digits = text.rpartition("-")
    if not (digits.isascii() and digits.isdecimal()):
        return None
    return SessionId(session_id), int(digits)


def spans_of(tasks: Iterable[TaskId | TaskSpan]) -> Iterator[TaskSpan]:
    """Combine tasks that follow each other into spans, and skip what is not a task id.

    >>> [*spans_of(["a-1", "a-2", ("a", 3, 9), "b-9"])]
    [('a', 1, 9), ('b', 9, 10)]
    """
    session_id, first, end = SessionId(""), 0, 0
    for each in tasks:
        if isinstance(each, tuple):
            start, next_end = each[:2], each[2]
        elif (parsed := parse_task_id(each)) is not None:
            start, next_end = parsed, parsed[1] + 1
        else:
            continue
        if start != (session_id, end):
            if first < end:
                yield session_id, first, end
            session_id, first = start
        end = next_end
    if first < end:
        yield session_id, first, end


def ranges(numbers: Iterable[int]) -> list[tuple[int, int]]:
    """Combine numbers into ranges, each as first and last.

    >>> ranges([7, 1, 2, 3])
    [(1, 3), (7, 7)]
    """
    found: list[tuple[int, int]] = []
    for number in sorted(numbers):
        if found and found[-1][1] + 1 == number:
            found[-1] = (found[-1][0], number)
        else:
            found.append((number, number))
    return found


def series_end(numbers: Sequence[int], place: int, count_max: int) -> int:
    """Return the index at which the consecutive numbers from index `place` end.

    At most `count_max` numbers are covered, and the index is the one after the last. For
    example, ``[4, 5, 6, 9]`` gives 3 from place 0.
    """
    end_max = min(place + count_max, len(numbers))
    if isinstance(numbers, range):
        return end_max
    number, end = numbers[place], place + 1
    while end < end_max and numbers[end] == number + end - place:
        end += 1
    return end


def ranges_text(engine_ids: Iterable[int]) -> str:
    """Return engine ids as a short text with ranges, such as ``0-3,6``."""
    return ",".join(str(a) if a == b else f"{a}-{b}" for a, b in ranges(engine_ids))
