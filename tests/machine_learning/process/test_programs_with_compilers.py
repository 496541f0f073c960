"""Maps and their cache work with JAX, numba and LightGBM."""

import pytest
from helpers_projects import strict_output_of

pytestmark = [pytest.mark.process, pytest.mark.slow, pytest.mark.timeout(600)]

EDITS = """
import os

def run(factor):
    global FACTOR
    FACTOR = factor
    helper = make()
    work = lambda k: (float(helper(k)), os.urandom(8))
    return parallelz.map(work, [1.0], cache="store", progress=False)[0]

first = run(2)
assert first[0] == 2 and run(2) == first and run(3)[0] == 3
"""


def test_the_cache_follows_a_function_of_numba(tmp_path):
    pytest.importorskip("numba")
    make = "import numba\nmake = lambda: numba.njit(lambda x: FACTOR * x)\n"
    strict_output_of(tmp_path, make + EDITS)


def test_the_cache_follows_a_function_of_jax(tmp_path):
    pytest.importorskip("jax")
    make = (
        "import jax\nfrom jax.nn import relu\n"
        "make = lambda: jax.jit(jax.grad(lambda x: FACTOR * relu(x)))\n"
    )
    strict_output_of(tmp_path, make + EDITS)


SETTINGS_OF_JAX = """
import jax

def look(_):
    config = jax.config
    return config.jax_default_matmul_precision, config.jax_default_prng_impl, config.x64_enabled

jax.config.update("jax_default_prng_impl", "rbg")
with jax.default_matmul_precision("highest"), jax.enable_x64(True):
    for context in ("spawn", "threads"):
        got = parallelz.map(look, [0], context=context, progress=False)
        assert got == [("highest", "rbg", True)], (context, got)

jax.config.update("jax_enable_x64", True)
with jax.enable_x64(False):  # back to the default, but only in this thread
    assert parallelz.map(look, [0], context="threads", progress=False) == [(None, "rbg", False)]
"""


def test_tasks_have_the_settings_of_jax(tmp_path):
    pytest.importorskip("jax")
    strict_output_of(tmp_path, SETTINGS_OF_JAX)


GLOBAL_SETTINGS_OF_JAX = """
import jax
from parallelz.parallel_map.threads.libraries import ThreadSettings

jax.config.update("jax_enable_x64", True)
with jax.debug_nans(True):
    settings = ThreadSettings()
jax.config.update("jax_enable_x64", False)  # as a task may, before the next thread starts
with settings.applied():
    assert jax.config.jax_debug_nans and not jax.config.x64_enabled
"""


def test_a_late_thread_follows_a_global_setting_of_jax(tmp_path):
    pytest.importorskip("jax")
    strict_output_of(tmp_path, GLOBAL_SETTINGS_OF_JAX)


LIGHTGBM = """
import lightgbm, numpy as np

X = np.random.default_rng(0).normal(size=(200, 4))
options = {"verbose": -1, "num_threads": 2}
model = lightgbm.train(options, lightgbm.Dataset(X, X.sum(axis=1)), 5)

def predict(k):
    return float(model.predict(X, num_threads=2)[k])

got = parallelz.map(predict, [0, 1], n=2, cache="store", progress=False)
assert got == [predict(0), predict(1)]
"""


def test_a_cached_map_can_use_a_model_of_lightgbm(tmp_path):
    pytest.importorskip("lightgbm")
    strict_output_of(tmp_path, LIGHTGBM)
