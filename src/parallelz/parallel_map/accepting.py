"""``accept=``: gives a map's items their results from before an edit, if a sample agrees."""

from __future__ import annotations

import re
from typing import Any

from parallelz.cache.described import version_of
from parallelz.cache.edits import WORD_LENGTH, edit_text, word_for
from parallelz.cache.storage import CacheAsOf
from parallelz.cache.takeover import copy_results, link_logs
from parallelz.cache.versions import Version, changes_text
from parallelz.errors import CannotCache, is_parallelz_error
from parallelz.parallel_map.cached import CachedMap
from parallelz.parallel_map.checking import Check
from parallelz.parallel_map.destination import Destination
from parallelz.parallel_map.new_inputs import noting_new_inputs
from parallelz.parallel_map.stored import cache_for, edits_to, open_map
from parallelz.safe_strings import counted
from parallelz.serialize.fingerprints.uses import Use
from parallelz.system.output.safe_writes import write_news

__tracebackhide__ = is_parallelz_error

TESTED_COUNT = 3  # of a map's items

_REFUSAL = (
    "the earlier results were not accepted, because {}. To compute them again, leave out accept"
)


def accept_edit(destination: Destination, word: object, check_count: int | None) -> None:
    """Give the items that have no valid result those from before the edit `word`.

    `check_count` says how many of these are tested; None leaves that open.
    """
    _check_word(word)
    cached = open_map(destination, cache_for(destination, "accept"))
    shelf = cached.entries.shelf
    now = version_of(cached.name, shelf, cached.keys)
    was_taken = any(word_for(digest, now.digest) == word for digest in shelf.origins)
    edits = edits_to(cached, now)
    before = next((k for k in edits if word_for(k.digest, now.digest) == word), None)
    if before is None:
        if not was_taken:
            write_news(f"accept={word!r} has no effect, because it stands for another edit\n")
        return
    new_keys = cached.collect_keys()
    cached.look_up_all()
    cached.hits.clear()
    if was_taken and not cached.misses:
        return
    old = open_map(destination, CacheAsOf(cached.cache, before))
    old_keys = old.collect_keys()
    old.entries.uses_of_hits = known = set[Use]()
    found = old.stored_values()
    if len(found) < old.found_count:
        raise CannotCache(_REFUSAL.format("some of them do not fit your present classes"))
    if not (found or was_taken):
        cause = old.outdated[1] if old.outdated else "none of them belongs to these items"
        raise CannotCache(_REFUSAL.format(cause))
    if not (found := {k: each for k, each in found.items() if k in cached.misses}):
        return
    remark = "" if check_count == 0 else _test(destination, old, found, known, check_count)
    count = _take(cached, now, new_keys, old, old_keys)
    write_news(
        f"Accepted {counted(count, 'result')} of {now.function}, although"
        f" {edit_text(before, now)}{remark}\n"
    )
    if check_count == 0:
        return
    tested = open_map(destination, cached.cache)
    if tested.keys.digest == now.digest:
        return
    if found.keys() != cached.misses.keys():  # the next run would not find the new results
        raise CannotCache(
            "the earlier results were accepted, but this map would not find them, because the"
            f" test has altered your program: {changes_text(now.parts, tested.keys.parts)}."
            " Restart your program or kernel, and run the map again"
        )
    _pass_on(destination, now, tested)


def _pass_on(destination: Destination, now: Version, tested: CachedMap[Any]) -> None:
    """Let a map find its results although the test has filled a memo or set up a tokenizer.

    A plain loop would have computed all results but the first in that state, too.
    """
    accepted = open_map(destination, CacheAsOf(tested.cache, now))
    old_keys, new_keys = accepted.collect_keys(), tested.collect_keys()
    accepted.look_up_all()
    tested.look_up_all()
    altered = version_of(tested.name, tested.entries.shelf, tested.keys)
    _take(tested, altered, new_keys, accepted, old_keys)


def _check_word(accept: object) -> None:
    """Raise TypeError or ValueError unless this may be a word that a dry run has printed."""
    if not (isinstance(accept, str) and re.fullmatch("[0-9a-f]" * WORD_LENGTH, accept)):
        raise (ValueError if isinstance(accept, str) else TypeError)(
            f"accept needs the word for one edit, not {accept!r:.80}, so that it cannot hide"
            " your next edit. To see that word, pass compute=False instead"
        )


def _take(
    cached: CachedMap[Any],
    now: Version,
    new_keys: list[list[bytes]],
    old: CachedMap[Any],
    old_keys: list[list[bytes]],
) -> int:
    """Give the misses of `cached` their records in `old`; return how many had any.

    The keys are those of `CachedMap.collect_keys`.
    """
    shelf, earlier = cached.entries.shelf, old.entries.shelf
    keys, numbers, known_count = {}, set(), 0
    for olds, news in zip(old_keys, new_keys, strict=True):
        for number, (old_key, new_key) in enumerate(zip(olds, news, strict=True)):
            if earlier.has(old_key):
                known_count += 1
                if number in cached.misses:
                    keys[old_key] = new_key
                    numbers.add(number)
    try:
        if known_count == len(earlier) and old_keys == new_keys:
            link_logs(shelf, now, earlier, earlier.logs)
        else:
            copy_results(shelf, now, earlier, keys)
    except OSError as error:
        raise CannotCache(f"the earlier results could not be accepted: {error}") from None
    return len(numbers)


def _test(
    destination: Destination,
    old: CachedMap[Any],
    found: dict[int, object],
    known: set[Use],
    count: int | None,
) -> str:
    """Raise CannotCache if earlier results are unfit; else return a remark on the test.

    `known` has the files and other inputs that they have used.
    """
    if (cells := destination.call.cells) is not None:
        found = {k: found[k] for k in cells.grid.unlike_cells([*found], count)}
        count = len(found)
    count = min(count or TESTED_COUNT, len(found))
    write_news(f"Computing {counted(count, 'earlier result')} again in your program\n")
    check = Check(destination.call, count, old.streams, set())
    with noting_new_inputs(old, known) as inputs:
        objection, varying = check.test(found)
    if inputs and not objection:
        objection = f"your code now uses {inputs[0]}, whose changes they would not notice"
    if objection:
        advice = ". To accept them without a test, add check=False"
        raise CannotCache(_REFUSAL.format(objection) + advice)
    return f". Not compared, because they vary: {', '.join(varying)}" if varying else ""
