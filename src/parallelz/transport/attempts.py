"""Decides which address of a controller a peer tries, for how long, and when to give up.

Some addresses of a controller may be unreachable from here, or belong to another machine. The
keys show whether the right controller answers. The first address at which it does is kept
permanently, because a controller that restarts uses the same address.
"""

from __future__ import annotations

import math
from collections.abc import Sequence

TIMEOUT_S = 2.0  # to wait for an answer from one address
TIMEOUT_MAX_S = 10.0
FAILURES_COUNT_MAX = 6
FAILURES_S = 5.0  # shorter than a client's time-out, so that it can say why


class Attempts:
    """The attempts to reach a controller. Does no I/O.

    Parameters
    ----------
    urls
        Its addresses, in the order in which to try them.
    now_s
        Seconds since any fixed origin.

    Attributes
    ----------
    over_s
        When to try another address; infinity: never.
    """

    def __init__(self, urls: Sequence[str], now_s: float) -> None:
        self._urls = list(urls)
        self._index = 0
        self._timeout_s = TIMEOUT_S
        # By address: when the exchange of keys failed first, and how often since.
        self._failures: dict[str, tuple[float, int]] = {}
        self._is_hopeless = False
        self.over_s = now_s + TIMEOUT_S if len(self._urls) > 1 else math.inf

    @property
    def url(self) -> str:
        """The address that is being tried."""
        return self._urls[self._index]

    def is_of_another(self, url: str) -> bool:
        """Whether this is one of the other addresses."""
        return url in self._urls and url != self.url  # libzmq may write names as numbers

    def succeeded(self) -> None:
        """Record that the right controller answered."""
        self._failures.clear()
        self._is_hopeless = False
        self.over_s = math.inf

    def is_over(self, now_s: float) -> bool:
        """Whether it is time to try another address."""
        return now_s >= self.over_s

    def is_closed_for_good(self) -> bool:
        """Whether to try the next address at once after a refused connection.

        Not after the last one, because that would be a busy loop.
        """
        return self.over_s < math.inf and self._index + 1 < len(self._urls)

    def next(self, now_s: float) -> str:
        """Move on to the next address and return it."""
        self._index += 1
        if self._index == len(self._urls):
            self._index = 0
            self._timeout_s = min(2 * self._timeout_s, TIMEOUT_MAX_S)
        self.over_s = now_s + self._timeout_s
        return self.url

    def failed_handshake(self, now_s: float, *, is_denied: bool) -> str:
        """Record a failed exchange of keys; return, once, why further attempts are useless.

        Parameters
        ----------
        now_s
            The time.
        is_denied
            Whether the controller said that our key is not allowed. Otherwise it only closed
            the connection, which also happens while a controller is ending.
        """
        first_s, count = self._failures.get(self.url, (now_s, 0))
        self._failures[self.url] = first_s, count + 1
        is_early = count + 1 < FAILURES_COUNT_MAX or now_s - first_s < FAILURES_S
        if self._is_hopeless or (is_early and not is_denied):
            return ""
        self._is_hopeless = True
        what = "does not know this key" if is_denied else "ends each exchange of keys"
        return (
            f"the controller at {self.url} {what}: the connection file belongs to an earlier"
            " cluster. Copy the file again (each start makes new keys, unless you use --reuse)"
        )
