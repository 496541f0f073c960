"""``check=``: the comparison, the choice of items, and whole maps."""

import collections
import dataclasses
import datetime
import decimal
import functools
import os
import pickle
import random
import re
import string
import time
from pathlib import Path
from types import SimpleNamespace

import numpy as np
import pytest

import parallelz
from parallelz.parallel_map.checking import chosen_items
from parallelz.parallel_map.comparing import differences

quiet_map = functools.partial(parallelz.map, progress=False)


@dataclasses.dataclass(slots=True)
class Fit:
    slope: object


def ring(x):
    node = SimpleNamespace(x=x)
    node.next = node
    return node


def frame(x):
    columns = {"name": ["a", None], "flux": [np.nan, x]}
    return pytest.importorskip("pandas").DataFrame(columns, index=[5, 7])


def places(mapped, *plain):
    return {each.place: each.varies for each in differences(mapped, plain)}


@pytest.mark.parametrize(
    ("make", "place"),
    [
        (lambda x: x * 1e-30, ""),
        (lambda x: {"a": [float("nan"), (np.float32(x), len)]}, "['a'][1][0]"),
        (lambda x: np.array([[np.nan, np.inf], [x, 1e9]]), "[1, 0]"),
        (np.array, ""),
        (lambda x: np.zeros(round(x)), ""),
        (lambda x: np.zeros(2, f"f{4 * round(x)}"), ".dtype"),
        (lambda x: np.array([None, x]), "[1]"),
        (lambda x: np.array([(1, x)], "i4,f8"), "['f1'][0]"),
        (lambda x: np.ma.array([random.random(), x], mask=[1, 0]), "[1]"),
        (lambda x: Fit(np.full(2, x)), ".slope[0]"),
        (lambda x: collections.deque([x]), "[0]"),
        (lambda x: [0] * round(x), "[1]"),
        (lambda x: {object(): x}, "[key 0]"),
        (lambda x: [Path("a"), {"b", "c"}, datetime.date(2000, 1, round(x))], "[2]"),
        (lambda x: [decimal.Decimal("nan"), re.compile("a" * round(x))], "[1]"),
        (ValueError, ".__reduce__()[1][0]"),
        (ring, ".x"),
        (frame, "['flux'].iloc[1]"),
    ],
)
def test_a_difference_has_its_place_and_rounding_is_none(make, place):
    mapped = pickle.loads(pickle.dumps(make(1.0)))
    assert places(mapped, make(1 + 1e-9)) == {}
    assert places(mapped, make(2.0), make(2.0)) == {place: False}


def test_parts_that_vary_do_not_hide_the_others():
    rows = [(1.0, 1e6, [0, 0]), (2.0, 1e6 + 9, [1, 0]), (2.0, 1e6 + 9.001, [1, 1])]
    assert places(*rows) == {"[0]": False, "[1]": True, "[2]": True}


def test_items_are_spread_and_include_cached_and_computed_ones():
    assert chosen_items(101, 3, set()) == [0, 50, 100]
    assert chosen_items(101, 3, {70}) == [50, 70, 100]
    assert chosen_items(5, 2, {0, 1, 2, 4}) == [3, 4]
    assert (chosen_items(2, 9, set()), chosen_items(9, 1, set())) == ([0, 1], [8])


def test_bad_counts_and_imap_are_refused():
    with pytest.raises(ValueError, match="check must be"):
        quiet_map(abs, [1], check=-1)
    with pytest.raises(TypeError, match="check must be"):
        quiet_map(abs, [1], check=0.1)
    with pytest.raises(TypeError, match=r"Only parallelz\.map can check"):
        parallelz.imap(abs, [1], check=3)


@pytest.fixture(scope="module")
def client(tmp_path_factory):
    with parallelz.Cluster(n=1, store="none", profile_dir=tmp_path_factory.mktemp("p")) as rc:
        yield rc


@pytest.mark.process
def test_a_sound_map_gets_one_line_and_leaves_the_program_as_it_was(client, capsys):
    def draw(log, row):
        log.append(row.pop())
        return log, random.random(), np.random.normal(), parallelz.rng().random()

    def states():
        return random.getstate(), pickle.dumps(np.random.get_state())

    log, rows = [], [[k] for k in range(5)]
    np.random.normal()  # numpy keeps a second number
    before = states()
    with parallelz.using(client.load_balanced_view(seed=4)):
        quiet_map(functools.partial(draw, log), rows, check=True)
    assert (states(), log, rows[-1]) == (before, [], [4])
    assert re.fullmatch(r"check: the map agrees .* 3 items \(.*\)\.\n", capsys.readouterr().err)


@pytest.mark.process
def test_a_setting_in_a_library_is_found_also_in_the_cache(client, monkeypatch, tmp_path):
    def title(word):
        return {"title": string.Template(word).safe_substitute(), "id": os.urandom(8)}

    title("")  # which compiles the pattern with the usual delimiter
    monkeypatch.setattr(string.Template, "delimiter", "%")
    for source in ("on a worker", "in the cache"):
        with parallelz.using(client), pytest.warns(parallelz.CorrectnessWarning) as caught:
            rows = quiet_map(title, ["a", "$$", "$$c"], check=3, cache=tmp_path)
        (text,) = (str(each.message) for each in caught)
        assert rows[1]["title"] == "$"
        assert "item 1 ('$$')" in text
        assert f"result['title'] is '$' {source}, but '%' in your program" in text
        assert "Not compared: result['id']" in text


@pytest.mark.process
def test_results_survive_what_the_check_raises(client, tmp_path, capsys):
    def interrupted(pid):
        if pid == os.getpid():
            raise KeyboardInterrupt
        return 7

    with parallelz.using(client):
        assert quiet_map(lambda path: path.mkdir() or 1, [tmp_path / "a"], check=1) == [1]
        assert "item 0, whose check raised FileExistsError" in capsys.readouterr().err
        quiet_map(lambda x: 1 / x, [0, 1], check=2, return_exceptions=True)
        assert "for 2 items" in capsys.readouterr().err
        quiet_map(time.sleep, [600], check=1, max_runtime=0.1, return_exceptions=True)
        assert "its worker could not finish" in capsys.readouterr().err
        with pytest.raises(KeyboardInterrupt) as raised:
            quiet_map(interrupted, [os.getpid()], check=1)
    assert raised.value.results == {0: 7}
