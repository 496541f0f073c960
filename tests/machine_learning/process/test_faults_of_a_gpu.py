"""Maps on a fake GPU that is full, or whose context an item has broken."""

from __future__ import annotations

import pytest
from helpers_gpu import run_with_fake_gpu
from helpers_skips import needs
from helpers_variants import extended

pytestmark = [
    pytest.mark.process,
    pytest.mark.slow,
    pytest.mark.linux(reason="the fake driver is a library for Linux"),
]

NOTICE = "the GPU has too little memory for all workers"
FORKS = "import torch\n"
NEW_PROCESSES = "import torch; torch.cuda.is_available()\n"
WORKERS = [pytest.param(FORKS, id="forks"), pytest.param(NEW_PROCESSES, id="new")]
TRAIN = """
def train(item):
    note_start(item)
    try:
        torch.cuda.init()  # which shows that workers can share the import
        fake_cuda.Buffer(4)
    finally:
        meet(3)
    return item
"""


@pytest.fixture(autouse=True)
def _torch():
    needs("torch")


@pytest.mark.parametrize("workers", WORKERS)
def test_a_map_finishes_although_its_workers_do_not_fit_together(tmp_path, workers):
    script = """
assert parallelz.map(train, range(9), n=3, chunksize=1) == [*range(9)]
assert 1 < max(starts().values()) <= 3, starts()
"""
    assert run_with_fake_gpu(tmp_path, workers + TRAIN + script).count(NOTICE) == 1


@pytest.mark.parametrize(
    "call",
    extended(
        "[*parallelz.imap(train, iter(range(6)), n=3)]",
        "parallelz.map(train, range(6), n=3, chunksize=2, return_exceptions=True)",
        "[k['result'] for k in parallelz.sweep(train, {'item': range(6)}, n=3, cache=True)]",
    ),
)
def test_so_do_its_other_forms(tmp_path, call):
    script = f"{FORKS}{TRAIN}assert {call} == [*range(6)]"
    assert run_with_fake_gpu(tmp_path, script).count(NOTICE) == 1


def test_a_block_keeps_the_smaller_size_and_warns_once(tmp_path):
    script = """
with parallelz.using(n=3):
    assert parallelz.map(train, range(6), chunksize=1) == [*range(6)]
    Path("starts").unlink()
    assert parallelz.map(train, range(6)) == [*range(6)]
    assert max(starts().values()) == 1
"""
    assert run_with_fake_gpu(tmp_path, FORKS + TRAIN + script).count(NOTICE) == 1


def test_the_next_map_has_all_workers_again(tmp_path):
    script = """
parallelz.map(abs, range(3), n=3)  # from the second map on, the cluster is kept
assert parallelz.map(train, range(6), n=3, chunksize=1) == [*range(6)]
parallelz.map(lambda _: meet(6), range(3), n=3, chunksize=1)
"""
    assert NOTICE in run_with_fake_gpu(tmp_path, NEW_PROCESSES + TRAIN + script)


def test_an_item_gets_the_whole_gpu_and_starts_at_most_three_times(tmp_path):
    script = """
def train(size):
    note_start(size)
    weights = fake_cuda.Buffer(1)  # a failed start must not keep them
    meet(3)
    fake_cuda.Buffer(size - 1)
    return size

sizes = [2, 11, 10, 3]
results = parallelz.map(train, sizes, n=3, chunksize=1, return_exceptions=True)
assert "out of memory" in str(results.pop(1)) and results == [2, 10, 3], results
assert max(starts().values()) <= 3, starts()
"""
    run_with_fake_gpu(tmp_path, FORKS + script)


def test_the_last_worker_frees_the_tensors_of_a_failed_start(tmp_path):
    script = """
def train(item):
    weights = fake_cuda.Buffer(5)
    meet(2)
    return item + fake_cuda.Buffer(5).gigabytes

assert parallelz.map(train, range(2), n=2) == [5, 6]
"""
    run_with_fake_gpu(tmp_path, FORKS + script)


def test_an_item_that_is_too_large_ends_the_map_with_its_error(tmp_path):
    script = """
try:
    parallelz.map(lambda size: fake_cuda.Buffer(size).gigabytes, [1, 99], n=2)
except torch.OutOfMemoryError as error:
    assert any("item 1 " in note for note in error.__notes__), error.__notes__
else:
    sys.exit("no error")
"""
    run_with_fake_gpu(tmp_path, FORKS + script)


@pytest.mark.parametrize(
    ("block", "options"),
    [("nullcontext()", ", n=3, retries=0"), ("Cluster(n=3) as rc, using(rc)", "")],
    ids=["retries=0", "the user's cluster"],
)
def test_no_item_starts_twice(tmp_path, block, options):
    script = f"""
from contextlib import nullcontext
from parallelz import Cluster, using
with {block}:
    results = parallelz.map(train, range(6), chunksize=1, return_exceptions=True{options})
assert "out of memory" in str(results) and max(starts().values()) == 1, (results, starts())
"""
    assert NOTICE not in run_with_fake_gpu(tmp_path, FORKS + TRAIN + script)


@pytest.mark.parametrize("workers", WORKERS)
def test_an_assert_fails_only_its_item_or_the_rest_of_its_chunk(tmp_path, workers):
    script = """
def step(item):
    torch.cuda.init()
    fake_cuda.launch(is_wrong=item == 1)
    return item

for size, failed in {1: [1], 3: [1, 2]}.items():
    results = parallelz.map(step, range(9), n=1, chunksize=size, return_exceptions=True)
    assert [k for k, each in enumerate(results) if each != k] == failed, results
"""
    assert "engine" not in run_with_fake_gpu(tmp_path, workers + script)


@pytest.mark.parametrize("retries", [0, 1])
def test_a_worker_ends_if_its_library_would_fall_back_to_the_cpu(tmp_path, retries):
    script = f"""
def device(item):
    "As JAX: a process that had no room to start on the GPU then uses the CPU."
    if "DEVICE" not in os.environ:
        os.environ["DEVICE"] = "cpu"
        try:
            fake_cuda.Buffer(4)
        except torch.OutOfMemoryError:
            text = "Unable to initialize backend 'cuda': INTERNAL: no supported devices found"
            raise RuntimeError(text) from None
        finally:
            meet(3)
        os.environ["DEVICE"] = "gpu"
    time.sleep(0.05)
    return os.environ["DEVICE"]

options = dict(n=3, chunksize=1, return_exceptions=True, retries={retries})
results = parallelz.map(device, range(12), **options)
assert "cpu" not in results and (results == ["gpu"] * 12) == bool({retries}), results
"""
    run_with_fake_gpu(tmp_path, FORKS + script)


def test_a_broken_worker_finishes_a_long_chunk(tmp_path):
    script = """
from parallelz.engine.io_thread import TASK_GRACE_S

def step(item):
    if item:
        return time.sleep(TASK_GRACE_S + 1)
    fake_cuda.launch(is_wrong=True)

first, second = parallelz.map(step, range(2), n=1, chunksize=2, return_exceptions=True)
assert "device-side assert" in str(first) and second is None, (first, second)
"""
    run_with_fake_gpu(tmp_path, FORKS + script)


def test_the_engine_of_a_user_keeps_its_variables_after_an_assert(tmp_path):
    script = """
with parallelz.Cluster(n=1) as rc, parallelz.using(rc):
    rc[0]["history"] = [1, 2]
    step = lambda _: fake_cuda.launch(is_wrong=True)
    [error] = parallelz.map(step, [0], return_exceptions=True)
    assert "device-side assert" in str(error) and rc[0]["history"] == [1, 2]
"""
    run_with_fake_gpu(tmp_path, script)


def test_neither_a_map_nor_an_error_loads_the_driver(tmp_path):
    script = """
def has_driver():
    return "libcuda.so" in Path("/proc/self/maps").read_text()

results = parallelz.map(lambda k: 1 / k and has_driver(), [0, 1], n=1, return_exceptions=True)
assert results[1] is False, results
parallelz.map(lambda _: fake_cuda.launch(), range(2))
assert not has_driver()
"""
    run_with_fake_gpu(tmp_path, FORKS + script)


def test_only_a_map_that_may_use_a_gpu_gives_up_bare_forks(tmp_path):
    script = """
def is_bare(function):
    return parallelz.map(function, [0]) == [os.getpid()]

def with_import(item):
    if item:
        import jax.numpy
    return os.getppid()

assert is_bare(lambda _: os.getppid())
assert "parallelz.system.machine.gpus" not in sys.modules
os.environ["CUDA_VISIBLE_DEVICES"] = ""
assert is_bare(with_import)
os.environ["CUDA_VISIBLE_DEVICES"] = "0"
assert not is_bare(with_import)
"""
    run_with_fake_gpu(tmp_path, script)


def test_a_trial_call_leaves_room_and_a_large_model_gets_advice(tmp_path):
    script = """
def size(item):
    return item + fake_cuda.Buffer(6).gigabytes + torch.cuda.current_device()

for _ in range(2):  # the second cluster is kept
    assert size(0) == 6
    assert parallelz.map(size, [1, 2], n=1) == [7, 8]

model = fake_cuda.Buffer(6)
use = lambda item: item + model.gigabytes + torch.cuda.current_device()
try:
    parallelz.map(use, [1, 2], n=1)
except torch.OutOfMemoryError as error:
    assert sum('pass context="threads", n=1' in note for note in error.__notes__) == 1
else:
    sys.exit("no error")
assert parallelz.map(use, [1, 2], context="threads", n=1) == [7, 8]

del model
with parallelz.using(n=1):
    assert parallelz.map(size, [1]) == [7]

try:
    fake_cuda.launch(is_wrong=True)
except torch.AcceleratorError:
    assert parallelz.map(abs, [-1]) == [1]
else:
    sys.exit("no error")
"""
    run_with_fake_gpu(tmp_path, FORKS + script)


def test_the_pool_of_cupy_is_freed_only_once_cuda_has_started(tmp_path):
    script = """
from unittest.mock import Mock
from parallelz.system.machine.gpus import release_spare_memory

cupy = sys.modules["cupy"] = type(sys)("cupy")
cupy.get_default_memory_pool = Mock()
release_spare_memory()
cupy.get_default_memory_pool.assert_not_called()
fake_cuda.driver()
release_spare_memory()
cupy.get_default_memory_pool().free_all_blocks.assert_called_once()
"""
    run_with_fake_gpu(tmp_path, script)
