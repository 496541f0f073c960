"""A slow item does not make `imap` on threads start hundreds of an endless input."""

import itertools
import time

import parallelz


def test_at_most_four_items_for_each_thread_start_behind_a_slow_one():
    started = []

    def fetch(page):
        started.append(page)
        time.sleep(0.1 if page == 0 else 0)

    pages = parallelz.imap(fetch, itertools.count(), n=3, context="threads", progress=False)
    with pages:
        next(pages)
    assert len(started) <= 4 * 3 + 1
