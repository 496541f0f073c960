"""Finds the files that edited code reads, and that the results of earlier code did not.

Each result has its own list of inputs. So if ``accept=`` kept one from before the edit, a later
change to such a file would not outdate it.
"""

from __future__ import annotations

import threading
from collections.abc import Collection, Iterator
from contextlib import ExitStack, closing, contextmanager
from typing import Any

from parallelz.cache.watching.file_events import noted_in
from parallelz.cache.watching.observing import Observer
from parallelz.parallel_map.cached import CachedMap
from parallelz.serialize.fingerprints.uses import CODE, CONTENT, Use, text_of_use


@contextmanager
def noting_new_inputs(cached: CachedMap[Any], known: Collection[Use]) -> Iterator[list[str]]:
    """Yield a list that, after the block, names the inputs that it has used beyond `known`."""
    observer = Observer(cached.expected(), cached.keys.script, threading.get_ident())
    observer.follow(cached.call.f)
    inputs: list[str] = []
    with closing(ExitStack()) as stack:
        stack.callback(observer.leave)
        stack.callback(observer.end, task := observer.begin(()))
        stack.enter_context(noted_in(task.files))
        yield inputs
    if (report := observer.report(task)) is None:
        return
    absolute = cached.entries.look().absolute
    covered = {(role, absolute(name)) for role, name in (*known, *cached.entries.stamps)}
    inputs += (
        text_of_use((role, name))
        for role, name in report.uses
        if role != CODE
        and name not in report.written
        and covered.isdisjoint([(role, absolute(name)), (CONTENT, absolute(name))])
    )
