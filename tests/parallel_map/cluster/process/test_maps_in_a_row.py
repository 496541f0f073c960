"""On engines that outlive a map, objects that are one stay one, and equal ones stay apart."""

import helpers_module_scripts
import pytest

pytestmark = [pytest.mark.process, pytest.mark.slow]

run = helpers_module_scripts.run


@pytest.fixture
def script(run, cluster):
    """Return a function that runs a script whose maps use one engine; it gives the warnings."""

    def script(text, **modules):
        head = "import parallelz\nengine = rc[rc.ids[0]]\n"
        block = "with parallelz.using(rc.load_balanced_view(rc.ids[:1])):"
        try:
            return run(head + block + text, **{"empty_lab": ""} | modules)
        finally:
            cluster[:].clear(block=True)

    return script


LARGE = {
    "list": "[1.0] * 200_000",
    "dict": "{0: 1.0, 'rest': [1.0] * 200_000}",
    "object": "__import__('collections').UserList([1.0] * 200_000)",
}


@pytest.mark.parametrize("kind", LARGE)
def test_a_copy_of_a_large_global_is_another_object(script, kind):
    assert not script(f"""
        raw, work = {LARGE[kind]}, {LARGE[kind]}
        def scale(factor):
            work[0] = raw[0] * (factor + 1)
            return work[0]
        same(scale)
    """)


@pytest.mark.parametrize("kind", LARGE)
def test_a_large_global_that_is_built_again_loses_the_changes_of_tasks(script, kind):
    script(f"""
        def double():
            table[0] *= 2
            return table[0]
        for _ in range(2):
            table = {LARGE[kind]}
            assert [engine.apply_sync(double) for _ in range(2)] == [2, 4]
    """)


def test_engines_keep_large_dicts_that_a_loop_takes_in_turn(script):
    script("""
        def step():
            model["steps"] += 1
            return model["steps"]
        def train():
            global model
            models = [{"weights": [float(k)] * 200_000, "steps": 0} for k in range(2)]
            for epoch in (1, 2, 3):
                for model in models:
                    assert engine.apply_sync(step) == epoch
        train()
    """)


SWEEP = """
        def model(years):
            return rate * years
        def set_rate(value):
            global rate
            rate = value
"""


@pytest.mark.parametrize("first", ["rate = 1", "rate = 0", "rate = None", "pass"])
def test_a_map_sees_the_programs_value_of_a_global_that_tasks_have_assigned(script, first):
    script(f"""{SWEEP}
        {first}
        for value in (200, 300):
            each(set_rate)
            rate = value
            same(model)
            same(model)
    """)


@pytest.mark.parametrize("first", ["rate = -1", "rate = None", "rate = [0.0]", "pass"])
def test_a_map_keeps_what_an_earlier_one_has_loaded_over_a_placeholder(script, first):
    script(f"""{SWEEP}
        {first}
        each(set_rate)
        assert each(model) == [2, 4]
    """)


def test_a_map_keeps_what_a_direct_view_has_assigned_after_a_sweep(script):
    script(f"""{SWEEP}
        rate = 1
        each(set_rate)
        rate = 2
        engine.execute("rate = 5", block=True)
        assert each(model) == [5, 10]
    """)


def test_a_class_keeps_what_tasks_have_counted_in_one_of_their_globals(script):
    script("""
        world = {"size": 3, "steps": 0}
        class Agent:
            home = world
        def step(_):
            Agent.home["steps"] += world["size"]
            return Agent.home["steps"]
        assert [each(step) for _ in range(2)] == [[3, 6], [9, 12]]
    """)


def test_a_class_keeps_what_tasks_have_counted_before_its_global_came(script):
    script("""
        world = {"size": 10, "steps": 0}
        class Agent:
            home = world
        def step():
            Agent.home["steps"] += 1
        engine.apply_sync(step)
        assert engine.apply_sync(lambda: Agent.home["steps"] * world["size"]) == 10
    """)


def test_a_class_keeps_its_part_of_a_global_when_another_part_changes(script):
    script("""
        config = {"scale": 0, "stats": {"calls": 0}}
        class Model:
            stats = config["stats"]
        def run():
            Model.stats["calls"] += 1
            return config["scale"], Model.stats["calls"]
        for k in (1, 2, 3):
            config["scale"] = k
            assert engine.apply_sync(run) == (k, k)
    """)


@pytest.mark.parametrize("length", [2, 20_000])
def test_an_array_is_itself_in_the_global_list_of_the_items(script, length):
    script(f"""
        import numpy as np
        points = [np.full({length}, float(k)) for k in range(12)]
        def place_of(point):
            return [k for k, other in enumerate(points) if other is point]
        assert parallelz.map(place_of, points, progress=False) == [[k] for k in range(12)]
    """)


@pytest.mark.parametrize("function", ["gain_lab.amplify", "lambda x: gain_lab.amplify(x)"])
def test_a_direct_map_warns_once_of_what_a_reload_has_undone(script, function):
    lab = """
        import gain_helpers
        GAIN = 1
        def prepare(gain):
            global GAIN
            GAIN = gain
        def amplify(x):
            return GAIN * x
    """
    (text,) = script(
        f"""
        import importlib, gain_helpers, gain_lab
        engines = rc[:]
        engines.apply_sync(gain_lab.prepare, 5)
        importlib.reload(gain_helpers)
        engines["negative"] = lambda x: -x
        assert engines.map_sync(parallelz.Reference("negative"), [1]) == [-1]
        assert engines.map_sync(abs, iter([-1, -2])) == [1, 2]
        engines.map_sync({function}, [1, 2])
        engines.apply_sync(gain_lab.prepare, 5)
        assert engines.map_sync({function}, [1, 2]) == [5, 10]
        """,
        gain_helpers="",
        gain_lab=lab,
    )
    assert text.startswith("after your reload of gain_helpers")
