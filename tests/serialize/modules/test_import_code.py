"""Which random draws of an import make a name, and must therefore differ between workers."""

import sys
from types import ModuleType

import pytest

from parallelz.serialize.modules.import_code import generators_of_names

IMPORTS = "import logging, os, random, numpy as np\nfrom random import choices, randint\n"


@pytest.fixture
def generators_of(monkeypatch):
    def guess(code):
        monkeypatch.setitem(sys.modules, "solver", module := ModuleType("solver"))
        monkeypatch.setattr("os.environ", {})
        exec(IMPORTS + code, vars(module))
        return generators_of_names((("solver", IMPORTS + code),), ("solver",))

    return guess


@pytest.mark.parametrize(
    "code",
    [
        "NAME = f'in{random.random()}'",
        "NAME: str = 'in%d' % randint(0, 999)",
        "NAME = 'in{}'.format(randint(0, 999))",
        "NAME = 'in' + hex(random.getrandbits(60))",
        "NAME = str(randint(0, 999))",
        "PATHS = {'in': ''.join(choices('abc', k=8))}",
        "def unique():\n n = randint(0, 999)\n return f'in{n}'\nNAME = unique()",
        "X = random.random()\nNAME = f'in{X}'",
        "ID = randint(0, 999)\ndef task(x): return open(f'in{ID}', 'w')",
    ],
)
def test_names_from_random(code, generators_of):
    assert generators_of(code) == {"random"}


def test_a_name_from_numpy(generators_of):
    assert generators_of("NAME = f'in{np.random.randint(999)}'") == {"numpy.random"}


@pytest.mark.parametrize(
    "code",
    [
        "W = np.random.rand(3)",
        "W = random.random()\ndef task(x): return f'in{randint(0, 999)}'",
        "rng = random.Random(0)\nNAME = f'in{rng.randint(0, 999)}'",
        "GENOME = ''.join(choices('ACGT', k=1000))",
        "READS = [''.join(choices('ACGT', k=20)) for _ in range(9)]",
        "print(f'such as {randint(0, 999)}')",
        "SEED = randint(0, 999)\nlogging.getLogger('solver').info(f'seed {SEED}')",
        "SEED = randint(0, 999)\nos.environ['PYTHONHASHSEED'] = str(SEED)",
        "SEED = randint(0, 999)\ndef task(x): raise ValueError(f'seed {SEED}')",
    ],
)
def test_other_draws_are_repeated(code, generators_of):
    assert generators_of(code) == set()
