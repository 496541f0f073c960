"""A map drops no item and no keyword without a word."""

import itertools
from concurrent.futures import as_completed
from functools import partial

import pytest

from parallelz import UsageWarning


def simulate(rate, seed=0, *, label=""):
    return rate


@pytest.mark.parametrize("method", ["map_sync", "map_async", "map", "imap"])
def test_lengths_that_differ_get_one_warning(lv, method):
    with pytest.warns(UsageWarning, match="different lengths: 5, 3") as warned:
        results = getattr(lv, method)(max, range(5), [2, 2, 2])
    assert (list(results), len(warned)) == ([2, 2, 2], 1)


def test_no_warning_if_that_is_meant_or_unknown(lv):
    assert lv.map_sync(max, range(5), [2, 2], strict=False) == [2, 2]
    assert lv.map_sync(max, range(3), itertools.repeat(1)) == [1, 1, 2]


@pytest.mark.parametrize("options", [{}, {"chunksize": 2}, {"max_outstanding": 2}])
def test_strict_is_that_of_zip(lv, options):
    assert lv.map_sync(max, iter([0, 3]), [1, 2], strict=True, **options) == [1, 3]
    with pytest.raises(ValueError, match="different lengths"):
        lv.map_sync(max, [0], [1, 2], strict=True, **options)
    with pytest.raises(ValueError, match="argument 2 is longer"):
        lv.map_sync(max, iter([0]), [1, 2], strict=True, **options)


def test_a_keyword_that_the_function_has_too_gets_a_warning(lv):
    with pytest.warns(UsageWarning, match=r"partial\(f, label=") as warned:
        assert lv.map_sync(simulate, [1], label="run") == [1]
    assert len(warned) == 1
    assert lv.map_sync(partial(simulate, label="a"), [1], label="run") == [1]
    assert lv.map_sync(max, [1], [2], label="run") == [2]  # it has no signature


def test_a_bar_needs_a_map_that_blocks(lv, capsys):
    with pytest.raises(ValueError, match="map_sync"):
        lv.map(abs, [1], block=False, progress=True)
    for options in ({}, {"chunksize": 2}, {"max_outstanding": 2}):
        assert lv.map_sync(abs, range(5), progress=True, **options) == [*range(5)]
        assert "5/5" in capsys.readouterr().err


def test_tab_hides_internals_which_still_exist(lv):
    assert {"marked", "map_parts"}.isdisjoint(dir(lv))
    assert lv.marked(None, None) is lv
    assert "get_or_cancel" not in dir(lv.apply_async(abs, 1))


def test_as_completed_of_a_map_names_what_works(lv):
    result = lv.map_async(abs, [-1, -2])
    with pytest.raises(TypeError, match="ordered=False"):
        list(as_completed(result))
    assert {each.result() for each in as_completed(result.split())} == {1, 2}
