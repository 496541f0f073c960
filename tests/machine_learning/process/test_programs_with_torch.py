"""New processes compute as the program does, with its settings and its weights."""

import pytest
from helpers_projects import strict_output_of

pytestmark = [pytest.mark.process, pytest.mark.slow, pytest.mark.timeout(600)]

SETTINGS = """
import torch, calibration

def look(_):
    backends = torch.backends
    product = torch.ones(2, 2, requires_grad=True) @ torch.ones(2, 2)
    return (
        (product.dtype, product.requires_grad, product.device, calibration.SLOPE),
        (torch.get_float32_matmul_precision(), backends.mkldnn.matmul.fp32_precision),
        (backends.cudnn.allow_tf32, torch.are_deterministic_algorithms_enabled()),
    )

def check(**options):
    got = parallelz.map(look, [0], progress=False, **options)
    assert got == [look(0)], (got, look(0))

with parallelz.using(n=1):
    with torch.no_grad(), torch.autocast("cpu"):  # the worker imports torch in here
        check()
    check()
    with torch.device("meta"):
        check()
    torch.backends.cuda.matmul.allow_tf32 = True
    torch.backends.cudnn.allow_tf32 = False
    torch.use_deterministic_algorithms(True)
    check()
    torch.set_float32_matmul_precision("highest")
    torch.backends.cudnn.allow_tf32 = True
    torch.use_deterministic_algorithms(False)
    check()
with torch.no_grad(), torch.autocast("cpu"):
    check(context="threads")
with torch.device("meta"):
    check(context="threads")
"""

CALIBRATION = """
import torch
x = torch.ones(1, 1, requires_grad=True)
SLOPE = torch.autograd.grad((x @ torch.full((1, 1), 1.001)).sum(), x)[0].item()
"""


def test_tasks_have_the_settings_of_torch_and_imports_are_outside_its_blocks(tmp_path):
    pytest.importorskip("torch")
    strict_output_of(tmp_path, SETTINGS, calibration=CALIBRATION)


WEIGHTS = """
import net, torch

net.trained.sum().backward()
torch.optim.AdamW([net.trained], lr=0.5, fused=True).step()
net.trained.grad = None
torch.set_default_dtype(torch.float64)  # with which the layer would draw other numbers
got = parallelz.map(net.weights, [0], context="spawn", progress=False)
assert got == [net.weights(0)], (got, net.weights(0))
"""

NET = """
import torch
layer = torch.nn.Linear(4, 1)
trained = torch.ones(4, dtype=torch.bfloat16, requires_grad=True)
def weights(_):
    return layer.weight.tolist(), trained.tolist()
"""


def test_tasks_have_the_weights_that_torch_has_drawn_or_trained(tmp_path):
    pytest.importorskip("torch")
    strict_output_of(tmp_path, WEIGHTS, net=NET)


DRAWING = {
    "config": "import torch\ntorch.manual_seed(1)\nW = float(torch.rand(1))",
    "reservoir": "import config, torch\nW = float(torch.rand(1))",
    "inner": "import torch\nW = float(torch.rand(1))",
    "between": "import torch\nA = torch.rand(1)\nimport inner\nW = float(A + torch.rand(1))",
    "later": "import torch\nA = torch.rand(1)\nimport inner\nW = float(A + torch.rand(1))",
}

ORDERS = """
import importlib, torch
import reservoir, between
torch.rand(1)
import later, config, inner

def look(names):
    return [importlib.import_module(name).W for name in names], float(torch.rand(1))

warnings.filterwarnings("ignore", "your program's torch.manual_seed")
draws = set()
for order in "reservoir config between inner", "config reservoir later between":
    [(got, drawn)] = parallelz.map(look, [order.split()], context="spawn", progress=False)
    assert got == look(order.split())[0], order
    draws.add(drawn)
assert len(draws) == 2  # tasks still draw their own numbers
"""


def test_modules_have_the_same_weights_in_any_order_of_imports(tmp_path):
    pytest.importorskip("torch")
    strict_output_of(tmp_path, ORDERS, **DRAWING)


SEEDS_AND_CACHE = """
import os, torch

def warns(function, **options):
    with warnings.catch_warnings(record=True, action="always") as told:
        parallelz.map(function, [1, 2], n=1, progress=False, **options)
    return any("torch.manual_seed(...) does not reach" in str(k.message) for k in told)

def draw(k):
    return torch.randn(k).tolist()

def draw_with_own_seed(k):
    torch.manual_seed(k)
    return draw(k)

def evaluate(k):
    layer = torch.nn.Linear(1, 1, bias=False)
    layer.load_state_dict({"weight": torch.ones(1, 1)})
    return torch.nn.functional.normalize(layer(torch.ones(1, 1))).item()

assert not warns(draw)
torch.manual_seed(0)
assert warns(draw)
assert not (warns(draw, seed=1) or warns(draw_with_own_seed) or warns(evaluate))

def product(k):
    a = torch.linspace(0, k, 64).reshape(8, 8)
    return (a @ a)[3, 5].item(), os.urandom(8)

def cached():
    return parallelz.map(product, [1], cache="store", progress=False)[0]

exact = cached()
with torch.autocast("cpu"):
    assert cached()[0] == product(1)[0] != exact[0]
assert cached() == exact
"""


@pytest.mark.linux(reason="each map would import torch again")
def test_a_lost_seed_of_torch_gets_a_warning_and_the_cache_sees_autocast(tmp_path):
    pytest.importorskip("torch")
    strict_output_of(tmp_path, SEEDS_AND_CACHE)
