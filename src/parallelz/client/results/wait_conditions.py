"""Conditions that a result waits for. Each check continues where the last one stopped."""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Iterator, Sequence
from typing import Literal, get_args

from parallelz.client.results.task_group import Place, has_failed, noted_ends

ReturnWhen = Literal["FIRST_COMPLETED", "FIRST_EXCEPTION", "ALL_COMPLETED"]
"""What to wait for, as in `concurrent.futures`."""


def all_ended(places: Sequence[Place]) -> Callable[[], bool]:
    """Return a function that checks whether all of these tasks have ended."""
    first_pending = 0

    def is_done() -> bool:
        nonlocal first_pending
        while first_pending < len(places):
            submission, index = places[first_pending]
            if submission.answers[index] is None:
                return False
            first_pending += 1
        return True

    return is_done


@contextlib.contextmanager
def first_ended(
    places: Sequence[Place], return_when: ReturnWhen, is_ready: Callable[[], bool]
) -> Iterator[Callable[[], bool]]:
    """Yield a function that checks whether the wait for the first end or failure is over."""
    if return_when not in get_args(ReturnWhen):
        raise ValueError(
            f"return_when is one of {', '.join(get_args(ReturnWhen))}, not {return_when!r}"
        )
    with noted_ends(places) as ended:

        def has_come() -> bool:
            while ended:
                if return_when == "FIRST_COMPLETED" or has_failed(places[ended[0]]):
                    return True
                ended.popleft()
            return is_ready()

        yield has_come
