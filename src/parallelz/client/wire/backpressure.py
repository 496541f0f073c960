"""The limits at which submissions wait: the client's own, and that of the controller."""

from __future__ import annotations

import math
from bisect import bisect_right
from collections import deque
from collections.abc import Iterable, Iterator, MutableSequence
from typing import Literal, NamedTuple, SupportsIndex

from parallelz.client.wire.outgoing.outbox import Unsent, numbers_in
from parallelz.options.values import integer_of
from parallelz.protocol.messages import SubmitMap
from parallelz.protocol.roles import ToClient
from parallelz.transport.peer import PeerLink

OUTSTANDING_MAX = 2_000_000
"""The default limit of unfinished tasks per client."""
WhenFull = Literal["block", "raise"]
NOTICE_S = 5.0


def check_limit(value: SupportsIndex) -> int:
    """Check a value for `max_outstanding` and return it."""
    limit = integer_of(value)
    if limit is None or limit < 1:
        raise ValueError(f"max_outstanding must be an int, 1 or more, not {value!r}")
    return limit


def check_when_full(value: WhenFull) -> WhenFull:
    """Check a value for `when_full` and return it."""
    if value not in ("block", "raise"):
        raise ValueError(f'when_full must be "block" or "raise", not {value!r}')
    return value


class Backpressure:
    """Notices when submissions cannot be sent for a while, because no earlier task ends.

    Parameters
    ----------
    link
        The link for submissions.
    waiting
        Messages that wait to be sent.
    notices
        Receives a message for the user, once per stall.
    """

    def __init__(
        self, link: PeerLink[ToClient], waiting: deque[Unsent], notices: MutableSequence[str]
    ) -> None:
        self._link = link
        self._waiting = waiting
        self._notices = notices
        self._count = -1  # acknowledged envelopes at the last change
        self._due_s = math.inf

    def tick(self, now_s: float) -> float:
        """Check the link; return when to call this again."""
        if not self._waiting or self._link.has_room:
            self._count, self._due_s = -1, math.inf
        elif self._link.acknowledged_count != self._count:
            self._count, self._due_s = self._link.acknowledged_count, now_s + NOTICE_S
        elif now_s >= self._due_s:
            self._due_s = math.inf
            self._notices.append(
                f"{self._cause()}: {len(self._waiting)} more calls are sent when earlier tasks"
                " finish"
            )
            return now_s  # a waiting thread must show it now
        return self._due_s

    def why(self, numbers: Iterable[int]) -> dict[int, str]:
        """Return, by number, why tasks have not been sent yet. Any thread may call this."""
        if self._link.has_room:
            return {}
        waiting = self._waiting.copy()  # atomic, because other threads change it
        spans = sorted(_spans(waiting))
        firsts = [span.first for span in spans]
        told: dict[int, str] = {}
        for number in numbers:
            place = bisect_right(firsts, number) - 1
            if place < 0 or number >= spans[place].end:
                continue
            before = spans[place].count_before
            if spans[place].is_map:
                before += number - spans[place].first
            order = _order(before)
            told[number] = (
                f"{self._cause()}, and accepts more when earlier tasks finish; {order}"
            )
        return told

    def _cause(self) -> str:
        return (
            f"the controller already holds {self._link.kept_bytes / 2**20:,.0f} MiB of this"
            " client's arguments, its limit (Limits.peer_bytes_max)"
        )


class _Span(NamedTuple):
    """The numbers of the tasks in one message."""

    first: int
    end: int
    count_before: int  # calls that are sent earlier
    is_map: bool  # whether each task is a separate call


def _spans(waiting: Iterable[Unsent]) -> Iterator[_Span]:
    count = 0
    for unsent in waiting:
        if numbers := numbers_in(unsent):
            is_map = isinstance(unsent, tuple) and isinstance(unsent[0], SubmitMap)
            yield _Span(numbers.start, numbers.stop, count, is_map)
            count += len(numbers) if is_map else 1


def _order(before: int) -> str:
    if not before:
        return "it is the next to be sent"
    return f"{before:,} call{'s are' if before > 1 else ' is'} sent before it"
