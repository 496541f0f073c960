"""Programs with models of transformers, XGBoost and JAX give what their loops give."""

import pytest
from helpers_projects import run_project, strict_output_of
from helpers_skips import needs

pytestmark = [pytest.mark.process, pytest.mark.slow]

TRANSFORMERS = """
import os, torch, parallelz, physics
from transformers import GPT2Config, GPT2LMHeadModel

def new_model(seed):
    torch.manual_seed(seed)
    config = GPT2Config(vocab_size=9, n_embd=8, n_layer=1, n_head=2, bos_token_id=0)
    return GPT2LMHeadModel(config).eval()

def inner(k):
    states = model(torch.tensor([[k]]), output_hidden_states=True).hidden_states
    return len(states), str(physics.grid().dtype)

def saved(k):
    return GPT2LMHeadModel.from_pretrained("saved").lm_head.weight[k, 0].item()

def is_stored():
    return bool(parallelz.map(inner, [1], cache="results", context="spawn", compute=False))

torch.set_default_dtype(torch.float32)  # the import of physics has chosen float64
model = new_model(0)
if os.path.exists("results"):
    assert is_stored()
else:
    assert parallelz.map(inner, [1], cache="results", context="spawn") == [(2, "torch.float32")]
    for seed in 1, 2:
        new_model(seed).save_pretrained("saved")
        assert parallelz.map(saved, [1], cache="results", context="threads", n=1) == [saved(1)]
"""


def test_models_of_transformers_on_new_processes_and_in_the_cache(tmp_path):
    needs("torch", "transformers")
    physics = (
        "import torch\ntorch.set_default_dtype(torch.float64)\ndef grid(): return torch.ones(1)"
    )
    for _ in range(2):
        done = run_project(tmp_path, TRANSFORMERS, physics=physics)
        assert done.returncode == 0, done.stderr


def test_a_module_s_booster_of_xgboost_arrives_as_the_program_has_trained_it(tmp_path):
    needs("xgboost")
    scoring = """
        import numpy as np, xgboost
        X = np.arange(40.0).reshape(20, 2)
        booster = xgboost.train({}, xgboost.DMatrix(X, X.sum(1)), 1)
        def score(k): return booster.inplace_predict(X[k:])[0]
    """
    script = """
        import xgboost, scoring
        scoring.booster.update(xgboost.DMatrix(scoring.X, scoring.X.sum(1)), 1)
        assert parallelz.map(scoring.score, [0], context="spawn") == [scoring.score(0)]
    """
    strict_output_of(tmp_path, script, scoring=scoring)


def test_the_gradient_of_a_function_that_jax_has_compiled_is_cached(tmp_path):
    needs("jax")
    script = """
        import jax
        slope = jax.value_and_grad(jax.jit(lambda x: x * x))
        def f(x): return float(slope(x)[1])
        assert parallelz.map(f, [2.0], cache="results") == [4.0]
        assert parallelz.map(f, [2.0], cache="results", compute=False) == {0: 4.0}
    """
    strict_output_of(tmp_path, script)
