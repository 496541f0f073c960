"""Each task goes to exactly one bare fork, and none waits behind a slow one."""

import contextlib
import itertools
import math

import pytest
from hypothesis import given
from hypothesis import strategies as st

from parallelz.parallel_map.bare import dealer
from parallelz.parallel_map.bare.dealer import Dealer

pytestmark = pytest.mark.linux(reason="only Linux has bare forks")


@pytest.fixture(autouse=True, scope="module")
def all_tasks_are_quick():
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(dealer, "BLOCK_S", math.inf)
        yield


@given(
    st.integers(1, 3000),
    st.lists(st.tuples(st.integers(0, 2), st.integers(0, 200), st.booleans())),
)
def test_each_number_is_taken_once_whoever_runs_or_crashes(count, turns):
    with contextlib.closing(Dealer(count, 3)) as shared:
        workers, taken = [*map(shared.numbers_for, range(3))], []
        for worker, length, crashes in turns:
            taken += itertools.islice(workers[worker], length)
            assert shared.has_tasks() == (len(taken) < count)
            if crashes:
                workers[worker] = shared.numbers_for(worker)
        taken += itertools.chain(*workers)
    assert sorted(taken) == [*range(count)]


def test_others_take_the_block_of_a_worker_that_is_stuck():
    with contextlib.closing(Dealer(1000, 2)) as shared:
        stuck = shared.numbers_for(0)
        assert [*itertools.islice(stuck, 600)] == [*range(600)]
        assert [*shared.numbers_for(1)] == [*range(600, 1000)]
        assert [*stuck] == []
