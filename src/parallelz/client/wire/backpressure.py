"""The limits at which submissions wait: the client's own, and that of the controller."""

from __future__ import annotations

import math
from bisect import bisect_left
from collections import deque
from collections.abc import Iterable, MutableSequence
from typing import Literal, SupportsIndex

from parallelz.client.wire.outgoing.outbox import Unsent, numbers_in
from parallelz.options.values import integer_of
from parallelz.protocol.messages import SubmitMap
from parallelz.protocol.roles import ToClient
from parallelz.transport.peer import PeerLink
from parallelz.warning_categories import ClusterWarning, ParallelzWarning

OUTSTANDING_MAX = 2_000_000
"""The default limit of unfinished tasks per client."""
WhenFull = Literal["block", "raise"]
NOTICE_S = 5.0


def check_limit(value: SupportsIndex) -> int:
    limit = integer_of(value)
    if limit is None or limit < 1:
        raise ValueError(f"max_outstanding must be an int, 1 or more, not {value!r}")
    return limit


def check_when_full(value: WhenFull) -> WhenFull:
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
        self,
        link: PeerLink[ToClient],
        waiting: deque[Unsent],
        notices: MutableSequence[ParallelzWarning],
    ) -> None:
        self._link = link
        self._waiting = waiting
        self._notices = notices
        self._count = -1  # acknowledged envelopes at the last change
        self._due_s = math.inf

    def tick(self, now_s: float) -> float:
        """Warn the user if queued tasks cannot be sent, because the controller accepts no more.

        The warning comes once per stall. Return when to call this again, on the clock of
        `now_s`.
        """
        if not self._waiting or self._link.has_room:
            self._count, self._due_s = -1, math.inf
        elif self._link.acknowledged_count != self._count:
            self._count, self._due_s = self._link.acknowledged_count, now_s + NOTICE_S
        elif now_s >= self._due_s:
            self._due_s = math.inf
            text = (
                f"{self._cause()}: {len(self._waiting)} more calls are sent when earlier tasks"
                " finish"
            )
            self._notices.append(ClusterWarning(text))
            return now_s  # a waiting thread must show it now
        return self._due_s

    def why(self, numbers: Iterable[int]) -> dict[int, str]:
        """Return a sentence for each of these tasks that the client cannot send yet, by number.

        That happens while the controller holds as many of this client's arguments as it
        accepts. Any thread may call this.
        """
        if self._link.has_room:
            return {}
        wanted, told, count = sorted(numbers), {}, 0
        cause = f"{self._cause()}, and accepts more when earlier tasks finish"
        for unsent in self._waiting.copy():  # atomic, because other threads change it
            if span := numbers_in(unsent):
                # Each task of a map is a separate call.
                is_map = isinstance(unsent, tuple) and isinstance(unsent[0], SubmitMap)
                start, end = bisect_left(wanted, span.start), bisect_left(wanted, span.stop)
                for number in wanted[start:end]:
                    before = count + (number - span.start if is_map else 0)
                    told[number] = f"{cause}; {_order(before)}"
                count += len(span) if is_map else 1
        return told

    def _cause(self) -> str:
        return (
            f"the controller already holds {self._link.sender.kept_bytes / 2**20:,.0f} MiB of"
            " this client's arguments, its limit (Limits.peer_bytes_max)"
        )


def _order(before: int) -> str:
    if not before:
        return "it is the next to be sent"
    return f"{before:,} call{'s are' if before > 1 else ' is'} sent before it"
