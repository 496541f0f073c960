"""An engine triggers IPython's events after a task only if they have an effect."""

import pytest

from parallelz import Cluster

pytestmark = pytest.mark.process

COUNTING = """
events, triggered = get_ipython().events, []
events.trigger = lambda *args, real=events.trigger: (triggered.append(args[0]), real(*args))
"""


def test_tasks_trigger_events_only_for_figures_and_for_callbacks_of_the_user():
    pytest.importorskip("matplotlib")

    def draw():
        import matplotlib.pyplot as plt

        plt.plot([1, 2])

    def count_of_events():
        before = len(engine["triggered"])
        rc.load_balanced_view().map_sync(abs, range(50))
        return len(engine["triggered"]) - before

    with Cluster(n=1, store="none") as rc:
        engine = rc[0]
        engine.execute(COUNTING, block=True)
        for _ in range(2):
            assert count_of_events() == 0
            (result := engine.apply_async(draw)).get(120)
            assert ["image/png" in each["data"] for each in result.outputs] == [True]
        engine.execute("events.register('post_execute', lambda: None)", block=True)
        assert count_of_events() >= 50
