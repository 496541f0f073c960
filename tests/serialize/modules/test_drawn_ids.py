"""Which random draws of an import are ids, and must therefore differ between workers."""

import sys
from types import ModuleType

import pytest

from parallelz.serialize.modules.drawn_ids import generators_of_ids

IMPORTS = "import random, numpy as np\nfrom random import choice, choices, randint\n"


@pytest.fixture
def generators_of(monkeypatch):
    def guess(code):
        monkeypatch.setitem(sys.modules, "solver", module := ModuleType("solver"))
        exec(IMPORTS + code, vars(module))
        return generators_of_ids((("solver", IMPORTS + code),), ("solver",))

    return guess


@pytest.mark.parametrize(
    "code",
    [
        "ID = int(random.random() * 1e9)",
        "CONFIG = {'run': randint(0, 999)}",
        "COMMAND = ['solver', '--id', randint(0, 999)]",
        "rng = random.Random(random.getrandbits(60))",
        "NAME = random.randbytes(4).hex()",
        "class Job:\n def __init__(self): self.id = random.randrange(999)\nJOB = Job()",
        "del random\ndef unique():\n import random\n return random.random()\nID = unique()",
        "NAME = f'in{random.uniform(0, 1)}'",
        "NAME = ''\nfor _ in range(8): NAME += choice('abc')",
        "letters = choices('abc', k=8)\nNAME = ''.join(letters)",
        "NAME = ''.join(random.sample('abcdefgh', 8))",
    ],
)
def test_ids_from_random(code, generators_of):
    assert generators_of(code) == {"random"}


@pytest.mark.parametrize(
    "code",
    [
        "NAME = str(np.random.rand())",
        "NAME = np.random.bytes(6).hex()",
        "from numpy.random import randint\nID = randint(9)",
    ],
)
def test_ids_from_numpy(code, generators_of):
    assert generators_of(code) == {"numpy.random"}


@pytest.mark.parametrize(
    "code",
    [
        "W = np.random.rand(3), np.random.random((3, 3))",
        "LABELS = np.random.randint(0, 2, 99), np.random.randint(2, size=99)",
        "SPLIT = set(random.sample(range(99), 9))",
        "W = np.array([random.random() for _ in range(9)])",
        "import pandas as pd\nT: object = pd.DataFrame([random.random() for _ in range(9)])",
        "def split(): return [random.random()], [random.random()]\nTRAIN, TEST = split()",
        "ORDER = [*range(9)]\nrandom.shuffle(ORDER)",
        "W = random.gauss()\ndef task(x): return f'in{randint(0, 999)}'",
        "EMPTY = bytes(9)",
        "rng = random.Random(0)\nID = rng.randint(0, 999)",
        "GENOME = ''.join(choices('ACGT', k=1000))",
        "READS = [''.join(choices('ACGT', k=20)) for _ in range(9)]",
    ],
)
def test_data_is_repeated(code, generators_of):
    assert generators_of(code) == set()
