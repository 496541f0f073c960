"""Tasks on threads keep their context in a retry, and only the main thread seeds for all."""

import contextvars
import random
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from functools import partial

import pytest

import parallelz

tmap = partial(parallelz.map, context="threads", progress=False)


@pytest.mark.parametrize("n", [1, 4])
@pytest.mark.parametrize("failures", [0, 1, 2])
def test_each_attempt_has_a_new_copy_of_the_context(n, failures):
    user = contextvars.ContextVar("user", default="nobody")
    user.set("ada")
    attempts, seen = Counter(), []

    def ask(x):
        seen.append(user.get())
        user.set("changed by a task")
        attempts[x] += 1
        if attempts[x] <= failures:
            raise ConnectionError
        return x

    assert tmap(ask, range(4), n=n, retries=2) == [0, 1, 2, 3]
    assert seen == ["ada"] * 4 * (failures + 1)
    assert user.get() == "ada"


def test_one_worker_outside_the_main_thread_warns_of_global_generators():
    with (
        pytest.warns(parallelz.CorrectnessWarning, match=r"Draw from parallelz\.rng"),
        ThreadPoolExecutor(1) as other_thread,
    ):
        other_thread.submit(tmap, lambda _: random.random(), range(3), seed=2, n=1).result()
