"""Tasks compute on the device that the program has chosen, wherever that means the same one."""

from __future__ import annotations

import pytest
from helpers_gpu import run_with_fake_gpu
from helpers_skips import needs

pytestmark = [
    pytest.mark.process,
    pytest.mark.slow,
    pytest.mark.linux(reason="the fake driver is a library for Linux"),
]

TORCH = """
import torch

def gpu(_):
    torch.cuda.init()
    return fake_cuda.launch()
"""


def test_maps_follow_the_gpu_of_torch(tmp_path):
    needs("torch")
    (tmp_path / "early.py").write_text(
        "import fake_cuda, torch\nGPU = lambda: fake_cuda.launch()"
    )
    script = """
import early

def on_the_cpu(item):
    note_start(item)
    return torch.cuda.is_initialized()

def hiding_the_others(_):
    os.environ["CUDA_VISIBLE_DEVICES"] = "1"
    return gpu(_)

def choosing(number):
    torch.cuda.set_device(number)
    return fake_cuda.launch()

def importing_late(_):
    torch.cuda.init()
    return __import__("ear" + "ly").GPU()

assert parallelz.map(on_the_cpu, [0], cache=True) == [False]
torch.cuda.set_device(3)
assert parallelz.map(on_the_cpu, [0, 1], cache=True) == [False, False]
assert starts() == {0: 1, 1: 1}, "the choice has changed the key"
for options in ({}, {"context": "threads"}):
    assert parallelz.map(gpu, range(2), n=2, **options) == [3, 3]
    with torch.cuda.device(2):
        assert [*parallelz.imap(gpu, range(2), n=2, **options)] == [2, 2]
    assert parallelz.map(choosing, [0, 1], n=2, **options) == [0, 1]
assert parallelz.map(hiding_the_others, [0]) == [1]
assert parallelz.map(importing_late, [0]) == [3]

with parallelz.using(n=1):
    assert parallelz.map(choosing, [1]) == [1]
    for number in (2, 0, 3):
        torch.cuda.set_device(number)
        assert parallelz.map(gpu, [0]) == [number]

os.environ["CUDA_VISIBLE_DEVICES"] = "2"  # too late for the program
assert parallelz.map(gpu, [0]) == [2]
"""
    run_with_fake_gpu(tmp_path, TORCH + script)


def test_workers_keep_a_gpu_that_is_their_own(tmp_path):
    needs("torch")
    script = """
with parallelz.Pool(2, torch.cuda.set_device, [0]) as pool, parallelz.Pool(1) as other:
    assert other.apply(lambda: (torch.cuda.set_device(0), gpu(0))[1]) == 0
    torch.cuda.set_device(3)
    assert pool.map(gpu, [0, 1]) == [0, 0], "the program has undone the initializer's choice"
    assert other.map(gpu, [0]) == [0], "the program has undone a task's choice"

with parallelz.Pool(1, torch.cuda.set_device, [2]) as pool, parallelz.Pool(1) as other:
    for number in (3, 1):
        torch.cuda.set_device(number)
        assert pool.map(gpu, [0]) == [2]
        assert other.map(gpu, [0]) == [3]

with parallelz.using(n=1, gpus_per_engine=2):
    assert parallelz.map(gpu, [0]) == [0]

with parallelz.Cluster(n=1) as rc:
    assert rc[0].apply_sync(gpu, 0) == 0
    for own in (0, 2):
        rc[0].apply_sync(lambda k: torch.cuda.set_device(k), own)
        for number in (3, 2, 0, 1):
            torch.cuda.set_device(number)
            assert rc[0].apply_sync(gpu, 0) == own
"""
    run_with_fake_gpu(tmp_path, TORCH + script)


def test_maps_follow_the_device_and_the_platforms_of_jax(tmp_path, monkeypatch):
    needs("jax")
    monkeypatch.delenv("JAX_PLATFORMS", raising=False)
    script = """
import jax

def device(_):
    return jax.numpy.ones(1).device.id

def platforms(_):
    return jax.config.jax_platforms

def has_started(_):
    return jax._src.xla_bridge.backends_are_initialized()

jax.config.update("jax_platforms", "cpu")
devices = jax.devices()  # from now on, workers are new processes
with jax.default_device(devices[3]):
    assert parallelz.map(device, [0, 1], n=2, context="threads") == [3, 3]
    assert parallelz.map(lambda k: (device(k), platforms(k)), [0]) == [(3, "cpu")]
with parallelz.using(n=1):
    with jax.default_device(devices[0]):
        assert parallelz.map(has_started, [0]) == [False]
    with jax.default_device(devices[2]):
        assert parallelz.map(device, [0]) == [2]
    assert parallelz.map(device, [0]) == [0]
with parallelz.Pool(1) as pool:
    for number in (2, 3):
        with jax.default_device(devices[number]):
            assert pool.map(device, [0]) == [2]

os.environ["CUDA_VISIBLE_DEVICES"] = "0"
with parallelz.using(n=1, gpus_per_engine=1):
    assert parallelz.map(platforms, [0]) == [None]
with parallelz.Cluster(n=1) as rc:
    assert rc[0].apply_sync(platforms, 0) is None
    rc[0].apply_sync(lambda: jax.config.update("jax_default_device", jax.devices("cpu")[1]))
    with jax.default_device(devices[2]):
        assert rc[0].apply_sync(device, 0) == 1
"""
    run_with_fake_gpu(tmp_path, script, JAX_NUM_CPU_DEVICES="4")
