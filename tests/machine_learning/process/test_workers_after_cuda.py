"""What the workers of a map import and set, on a machine with a fake GPU."""

from __future__ import annotations

import pytest
from helpers_gpu import run_with_fake_gpu

pytestmark = [
    pytest.mark.process,
    pytest.mark.slow,
    pytest.mark.linux(reason="the fake driver is a library for Linux"),
]


def test_workers_share_one_import_of_torch_only_if_the_map_needs_it(tmp_path):
    pytest.importorskip("torch")
    script = """
        import psutil, torch
        torch.cuda.is_available()

        def train(_):
            meet(2)
            model = torch.nn.Linear(4, 1)
            torch.optim.Adam(model.parameters())
            # A fork starts with no processor time, and its pages are shared.
            cost = time.process_time(), psutil.Process().memory_full_info().uss
            return os.getppid(), model.weight.sum().item(), *cost

        def other(_):
            return os.getppid(), "torch" in sys.modules

        assert not parallelz.map(other, [0])[0][1]
        first, second = parallelz.map(train, range(2), n=2)
        assert first[1] != second[1], "both workers have drawn the same weights"
        for _, _, cpu_s, own_bytes in first, second:
            assert cpu_s < 1 and own_bytes < 60e6, (cpu_s, own_bytes)
        assert parallelz.map(other, range(2), n=2)[0][0] == first[0], "the cluster was not kept"
    """
    run_with_fake_gpu(tmp_path, script)


def test_the_guess_finds_torch_behind_data_imports_and_modules(tmp_path):
    pytest.importorskip("torch")
    (tmp_path / "study.py").write_text("from torch import nn\ndef size(x): return len(x)")
    script = """
        from functools import partial
        import study, torch
        from parallelz.parallel_map.cluster.preload_guess import modules_to_preload

        model = torch.nn.Linear(4, 1)

        def with_import(x):
            from torch.nn import functional

        for function in (
            model,
            model.forward,
            lambda x: model(x),
            partial(max, torch.ones(1)),
            with_import,
            study.size,
        ):
            assert modules_to_preload(function) == ("torch",), function
        assert modules_to_preload(lambda x: torch.optim.SGD(x)) == ("torch", "torch._dynamo")
        assert modules_to_preload(lambda x: os.stat(x)) == modules_to_preload(abs) == ()
    """
    run_with_fake_gpu(tmp_path, script)


def test_jax_takes_only_the_memory_that_it_needs_unless_the_user_has_chosen(tmp_path):
    pytest.importorskip("jax")
    script = """
        NAME = "XLA_PYTHON_CLIENT_PREALLOCATE"

        def double(x):
            import jax.numpy as jnp
            note_start(x)
            return float(2 * jnp.array(x))

        def setting(_):
            import jax
            return os.environ.get(NAME)

        for _ in range(2):
            assert parallelz.map(double, [1], cache=True) == [2]
        assert starts() == {1: 1}
        import jax
        assert parallelz.map(setting, [0]) == ["false"] and NAME not in os.environ
        os.environ["XLA_PYTHON_CLIENT_MEM_FRACTION"] = "0.2"
        assert parallelz.map(setting, [0]) == [None]
    """
    run_with_fake_gpu(tmp_path, script, JAX_PLATFORMS="cpu")
