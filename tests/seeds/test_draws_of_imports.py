"""What a new process draws from `random` and numpy while it imports the user's modules."""

import pytest
from helpers_projects import run_project, strict_output_of

pytestmark = [pytest.mark.process, pytest.mark.slow]

MODULES = {
    "config": "import numpy as np\nnp.random.seed(1)",
    "reservoir": "import config, numpy as np\nW = np.random.randn(2)",
    "inner": "import random\nW = random.gauss()",
}


def test_a_seed_of_an_import_gives_the_numbers_of_the_program(tmp_path):
    script = """
        import numpy as np, reservoir
        def look(_):
            return reservoir.W.tolist(), np.random.rand()
        got = [parallelz.map(look, [0], context="spawn", seed=k)[0] for k in (1, 2)]
        assert got[0][0] == got[1][0] == look(0)[0]
        assert got[0][1] != got[1][1]  # tasks still draw their own numbers
    """
    strict_output_of(tmp_path, script, **MODULES)


def test_a_map_is_refused_if_workers_have_drawn_its_numbers_anew(tmp_path):
    study = """
        import pathlib, random, types, numpy as np
        ORDER, W = {'train': random.sample(range(99), 9)}, np.random.rand(3)
        NET = types.SimpleNamespace(layer=np.random.rand(3))
        POINTS = [(random.random(), 0) for _ in range(99)]
        NAME, GRID, UNUSED = f"in{random.random()}", np.arange(3), np.random.rand(3)
        def look(_):
            pathlib.Path("ran").touch()
            return ORDER, W, NET.layer, POINTS, NAME, GRID
    """
    modules = {
        "source": "import numpy as np\nrng = np.random.default_rng()",
        "taken": "from source import rng\nX = rng.normal(size=3)",
        "tools": "import numpy as np\ndef make(): return np.random.default_rng().random(3)",
        "helped": "import tools\nX = tools.make()",
    }
    script = """
        import os, study, taken, helped
        def late(_):
            import helped
            return helped.X
        def attempt(function, run=parallelz.map):
            try:
                list(run(function, range(9), progress=False))
            except parallelz.UnsafeMap as error:
                print(str(error).partition("value of ")[2].partition(" than")[0])
                return error
        with parallelz.using(n=1):
            attempt(late)
            attempt(study.look)
            attempt(study.look, parallelz.imap)
            error = attempt(lambda _: taken.X)
            assert "Set a seed in that module" in str(error) and not os.path.exists("ran")
            (note,) = (each for each in error.__notes__ if "filterwarnings" in each)
            exec(note[note.index("warnings.") :].removesuffix("."))
            assert attempt(lambda _: taken.X) is None
    """
    of_study = "study.NET, study.ORDER, study.POINTS, study.W"
    said = strict_output_of(tmp_path, script, study=study, **modules)
    assert said.splitlines() == ["helped.X", of_study, of_study, "taken.X"]


def test_other_differences_of_an_import_that_draws_only_get_a_warning(tmp_path):
    study = """
        import os, types, numpy as np, pandas as pd
        TABLE = pd.DataFrame({"x": np.random.rand(3)})
        ROUNDED = np.arange(3) * (1 + os.getpid() * 1e-13)
        JOB = types.SimpleNamespace(id=np.random.rand(), weights=[1.5], idle=np.random.rand(3))
        class Noise:
            def __init__(self):
                self.values, self.place = np.random.rand(9), 0
            def __call__(self):
                self.place += 1
                return self.values[self.place]
        noise = Noise()
        def look(_):
            return TABLE, ROUNDED, JOB.id, JOB.weights, noise()
    """
    script = "import parallelz, study\nparallelz.map(study.look, [0], context='spawn')"
    done = run_project(tmp_path, script, study=study)
    assert done.returncode == 0, done.stderr
    assert "another value of study.JOB, study.ROUNDED, study.TABLE" in done.stderr
    assert "set a seed at the top of that module" in done.stderr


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
            return float(reservoir.W[0])
        assert parallelz.map(look, [0], progress=False) == [look(0)]
    """
    strict_output_of(tmp_path, script, **MODULES)


def test_each_process_draws_its_own_names_and_noise(tmp_path):
    script = """
        import solver
        [got] = parallelz.map(solver.look, [0], context="spawn", progress=False)
        assert all(theirs != ours for theirs, ours in zip(got, solver.look(0)))
    """
    solver = """
        import random, string, types, numpy as np
        letters = list(string.ascii_letters)
        random.shuffle(letters)
        NAME, DIGITS = "".join(letters[:12]), str(np.random.randint(0, 10, 16))
        NOISE = np.random.randn(99).tolist()
        JOB = types.SimpleNamespace(id=random.random(), errors=[])  # an empty list is no data
        def look(_):
            return NAME, DIGITS, NOISE.pop(0), JOB
    """
    strict_output_of(tmp_path, script, solver=solver)


def test_an_import_hook_without_find_spec_is_skipped(tmp_path):
    script = """
        import model
        assert parallelz.map(model.look, [0], context="spawn", progress=False) == [None]
    """
    model = """
        import contextlib, sys
        sys.meta_path.append(object())
        def look(_):
            with contextlib.suppress(ImportError):
                import an_optional_accelerator
    """
    strict_output_of(tmp_path, script, model=model)
