"""A new process draws the same numbers as the program while it imports the user's modules."""

import pytest
from helpers_projects import strict_output_of

pytestmark = [pytest.mark.process, pytest.mark.slow]

MODULES = {
    "config": "import numpy as np\nnp.random.seed(1)\nW = np.random.randn()",
    "reservoir": "import config, random, numpy as np\nW = np.random.randn(), random.gauss()",
    "between": "import random\nA = random.gauss()\nimport inner\nW = A, random.gauss()",
    "inner": "import random\nW = random.gauss()",
    "later": "import random\nA = random.gauss()\nimport inner\nW = A, random.gauss()",
}

SCRIPT = """
import importlib, random
import reservoir, between
random.random()
import later, config, inner

def look(names):
    return [importlib.import_module(name).W for name in names], random.random()

# A worker may import them in another order than the program.
orders = ["reservoir config between inner", "config reservoir later between"]
draws = set()
for names in map(str.split, orders):
    [(got, drawn)] = parallelz.map(look, [names], context="spawn", progress=False)
    assert got == look(names)[0], names
    draws.add(drawn)
assert len(draws) == 2  # tasks still draw their own numbers
"""


def test_modules_have_the_numbers_that_the_program_has_drawn(tmp_path):
    strict_output_of(tmp_path, SCRIPT, **MODULES)


def test_a_program_without_modules_and_gpu_libraries_imports_no_code_for_them(tmp_path):
    script = "import sys\nparallelz.map(abs, [1, 2], progress=False)\nprint(*sys.modules)"
    unused = {"parallelz.system.imports.draws", "parallelz.system.python.gpu_settings"}
    assert unused.isdisjoint(strict_output_of(tmp_path, script).split())


def test_a_seeded_task_that_reloads_a_module_gets_new_numbers(tmp_path):
    script = """
        import importlib, inner
        def replicate(_):
            return importlib.reload(inner).W
        for context in None, "spawn":
            assert len({*parallelz.map(replicate, range(4), n=1, seed=1, context=context)}) == 4
    """
    strict_output_of(tmp_path, script, inner=MODULES["inner"])


def test_a_seed_reaches_the_importer_if_only_tasks_import_both(tmp_path):
    script = """
        def look(_):
            import reservoir
            return reservoir.W[0]
        assert parallelz.map(look, [0], progress=False) == [look(0)]
    """
    strict_output_of(tmp_path, script, **MODULES)


def test_each_process_draws_its_own_name_of_a_scratch_file(tmp_path):
    script = """
        import study
        def look(_):
            return study.solver.NAME, study.W
        [(name, weight)] = parallelz.map(look, [0], context="spawn", progress=False)
        assert name != study.solver.NAME
        assert weight == study.W  # it comes from another generator
    """
    strict_output_of(
        tmp_path,
        script,
        study="import numpy as np, solver\nW = np.random.randn()",
        solver="import tools\nNAME = tools.unique()",
        tools="import random\ndef unique(): return f'in{random.getrandbits(60)}'",
    )
