"""The dictionary of limited size."""

import copy

from parallelz.structures.lru import LRU


def test_the_entry_that_was_put_longest_ago_is_evicted():
    cache = LRU(2)
    cache.put("a", 1)
    cache.put("b", 2)
    cache.put("a", 3)
    assert cache["b"] == 2  # reading does not save it
    cache.put("c", 4)
    assert list(cache.items()) == [("a", 3), ("c", 4)]


def test_a_copy_has_the_same_limit():
    cache = copy.deepcopy(LRU(2))
    for key in "abc":
        cache.put(key, None)
    assert list(cache) == ["b", "c"]
