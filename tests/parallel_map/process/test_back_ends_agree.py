"""Bare forks and a forked cluster give the same for random items, errors and crashes."""

import dataclasses
import logging
import os
import random
import re
from functools import partial

import numpy as np
import pytest

import parallelz
from parallelz.parallel_map.bare.choice import SWITCH_VARIABLE

pytestmark = [
    pytest.mark.process,
    pytest.mark.forks,
    pytest.mark.linux(reason="only Linux forks the program"),
]


@dataclasses.dataclass
class Star:
    mass: float
    visits: list


def random_value(rng):
    number = rng.randrange(100)
    return rng.choice(
        [
            *(None, True, number, -(2**63), 2**63, number / 7, "é" * number, b"x" * 50_000),
            *(np.float64(number), np.float32(number / 7), np.int64(number), np.True_),
            *((number, 0.5), {"a": [number]}, Star(number, []), np.arange(number * 500.0)),
        ]
    )


def task(started, earlier, number, action, value, star):
    with open(started, "a") as file:
        file.write(f"{number} ")
    earlier.append(number)
    if action == "print":
        print("item", number, end=" ")
    elif action == "raise":
        raise KeyError(number)
    elif action == "crash":
        os._exit(3)
    elif action == "draw":
        return parallelz.rng().random(), random.random()
    elif action == "count":
        star.visits.append(number)
        return len(earlier), len(star.visits)
    return value


def described(outcome):
    if isinstance(outcome, Exception):
        text = str(getattr(outcome, "evalue", outcome)).partition("\n")[0]
        notes = [each for each in getattr(outcome, "__notes__", ()) if "cancelled" not in each]
        return type(outcome).__name__, re.sub(r"engine \d+ \(pid \d+", "", text), notes
    return type(outcome), repr(outcome), getattr(getattr(outcome, "flags", 0), "writeable", 0)


def observe(seed, started, capsys):
    rng = random.Random(seed)
    count, goes_on = rng.randint(1, 40), rng.random() < 0.6
    actions = rng.choices(["return", "print", "draw", "count"], [6, 1, 1, 1], k=count)
    for number in rng.sample(range(count), min(count, rng.randint(0, 3) if goes_on else 1)):
        actions[number] = rng.choice(["raise", "crash", "return"])
    values = [random_value(rng) for _ in range(count)]
    started.write_text("")
    try:
        outcomes = parallelz.map(
            partial(task, started, []),
            *(range(count), actions, values, [Star(1.0, [])] * count),
            n=rng.randint(1, 3)
            if goes_on
            else 1,  # so that the results before an error are known
            seed=seed,
            chunksize=rng.choice([None, None, 3]),
            return_exceptions=goes_on,
            progress=False,
        )
        last = count
    except (KeyError, parallelz.EngineError) as error:
        last = min({*range(count)} - error.results.keys())
        error.__notes__ = [each for each in error.__notes__ if "had finished" not in each]
        outcomes = [*map(error.results.get, range(last)), error]
    numbers = started.read_text().split()
    assert len(numbers) == len({*numbers})
    # A crash may cost the text of its task on an engine.
    printed = {int(each) for each in re.findall(r"item (\d+)", capsys.readouterr().out)}
    has_result = {k for k in range(last) if not isinstance(outcomes[k], parallelz.EngineError)}
    return [*map(described, outcomes), printed & has_result]


@pytest.mark.parametrize("seed", range(8))
def test_both_back_ends_give_the_same(seed, tmp_path, monkeypatch, capsys, caplog):
    caplog.set_level(logging.DEBUG, "parallelz.parallel_map")
    on_bare_forks = observe(seed, tmp_path / "started", capsys)
    assert "runs on bare forks" in caplog.text
    monkeypatch.setenv(SWITCH_VARIABLE, "1")
    on_cluster = observe(seed, tmp_path / "started", capsys)
    for ours, theirs in zip(on_bare_forks, on_cluster, strict=True):
        assert ours == theirs
    assert "runs on a cluster" in caplog.text
