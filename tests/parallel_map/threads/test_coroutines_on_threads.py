"""An ``async def`` on threads."""

import asyncio
import contextvars
import decimal
from functools import partial

import pytest

import parallelz

TIMEOUT_S = 60

tmap = partial(parallelz.map, context="threads", progress=False)

both_sizes = pytest.mark.parametrize("n", [1, 4])


async def double(x):
    await asyncio.sleep(0)
    return 2 * x


@both_sizes
@pytest.mark.parametrize("f", [double, partial(double), lambda x: double(x)])
def test_coroutines_are_awaited(f, n):
    assert tmap(f, range(5), n=n) == [0, 2, 4, 6, 8]
    assert [*parallelz.imap(f, range(2), n=n, context="threads", progress=False)] == [0, 2]


def test_n_items_run_at_once_in_a_loop_that_outlasts_the_map():
    barrier, running, counts = asyncio.Barrier(3), set(), []

    async def meet(x):
        running.add(x)
        counts.append(len(running))
        await asyncio.wait_for(barrier.wait(), TIMEOUT_S)
        running.remove(x)
        return asyncio.get_running_loop()

    assert len({*tmap(meet, range(9), n=3), *tmap(meet, range(3), n=3)}) == 1
    assert max(counts) == 3


@both_sizes
def test_a_map_works_inside_a_running_loop_and_inside_another_map(n):
    async def inner(x):
        return sum(tmap(double, range(x), n=n))

    async def cell():
        return tmap(inner, [2, 3], n=n)

    assert asyncio.run(cell()) == [2, 6]


@both_sizes
@pytest.mark.parametrize("kind", [KeyError, TimeoutError, SystemExit, asyncio.CancelledError])
def test_an_error_is_the_original_and_the_loop_goes_on(kind, n):
    error = kind("of the task")

    async def fail(x):
        if x:
            raise error

    with pytest.raises(kind) as raised:
        tmap(fail, [0, 1], n=n)
    assert raised.value is error
    assert tmap(double, [1]) == [2]


@both_sizes
def test_retries_seeds_contexts_and_checks_work(n, capsys):
    unit, failed = contextvars.ContextVar("unit"), set()
    unit.set("km")

    def draw(x):
        return unit.get(), parallelz.rng().random(), decimal.getcontext().prec

    async def flaky(x):
        await asyncio.sleep(0)
        if x not in failed:
            failed.add(x)
            raise ConnectionError
        return draw(x)

    expected = tmap(draw, range(4), n=n, seed=3)
    assert tmap(flaky, range(4), n=n, seed=3, retries=1, check=True) == expected
    assert "the map agrees with plain calls" in capsys.readouterr().err


def test_an_object_of_another_loop_gets_advice():
    event = asyncio.Event()

    async def wait(timeout_s):
        try:
            await asyncio.wait_for(event.wait(), timeout_s)
        except RuntimeError as error:
            raise ConnectionError from error

    with pytest.raises(TimeoutError):
        asyncio.run(wait(0.01))
    with pytest.raises(ConnectionError) as raised:
        tmap(wait, [TIMEOUT_S])
    assert any("Create a new one before the map" in note for note in raised.value.__notes__)
