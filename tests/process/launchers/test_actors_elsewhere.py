"""Actors and streams on other hosts, and through the login of ``host=``."""

from __future__ import annotations

import numpy as np
import pytest
from helpers_hosts import (
    Script,
    copy_file,
    network_of,
    require_hosts,
    start_controller,
    start_engines,
)
from helpers_site import HOST, PYTHON, running_centre

from parallelz import Cluster

pytestmark = [pytest.mark.service, pytest.mark.process, pytest.mark.slow]

SIZE = 300_000  # so that arrays travel as large values
PLATE = """
class Plate:
    def __init__(self, values, path=None):
        self.values, self.path = values, path

    def heat(self, amount):
        self.values += amount
        return self.values

    def close(self):
        if self.path is not None:
            self.path.write_text(str(self.values[0]))

def frames(values):
    for _ in range(6):
        values += 1
        yield values
"""


@pytest.mark.filterwarnings("ignore::parallelz.ClusterWarning")  # during the break
def test_actors_outlast_a_broken_login_and_close_before_their_cluster(tmp_path):
    names = {"__name__": "__main__"}
    exec(PLATE, names)
    with running_centre(tmp_path) as centre, Cluster(host=HOST, python=PYTHON, n=2) as rc:
        lv = rc.load_balanced_view()
        plate = lv.actor(names["Plate"], np.zeros(SIZE), tmp_path / "closed")
        calls = [plate.heat(1) for _ in range(5)]
        centre.cut()
        assert [ar.get(120)[0] for ar in calls] == [1, 2, 3, 4, 5]
        lv.map_sync(lambda _: [plate.heat(1)].clear(), range(3))
        assert [k[0] for k in lv.stream(names["frames"], np.zeros(SIZE))] == [*range(1, 7)]
    assert (tmp_path / "closed").read_text() == "8.0"


def test_large_values_pass_between_actors_and_tasks_on_several_hosts(tmp_path):
    require_hosts()
    with network_of(tmp_path, ["head", "worker-a", "worker-b"]) as network:
        head, *workers = network.hosts
        start_controller(head, "--ip=*")
        copy_file("client", head, head)
        for worker in workers:
            copy_file("engine", head, worker)
            copy_file("client", head, worker).rename(worker.directory / "head-client.json")
            start_engines(worker, 1)
        source = f"""{PLATE}
plate = lv.with_flags(keep=True).actor(Plate, np.zeros({SIZE}))
kept = [plate.heat(1) for _ in range(3)]
total = lv.apply_async(np.sum, kept[0])
tell([total.get() / {SIZE}, total.engine_id != plate.engine_id])
tell([ar.get()[0] for ar in (*kept, plate.heat(kept[1]))])
tell(lv.apply_sync(lambda: plate.heat(1).get()[0]))
tell([frame[0] for frame in lv.stream(frames, np.zeros({SIZE}))])
"""
        script = Script(head, source, engines=2)
        assert script.hear() == [1, True]
        assert script.hear() == [1, 2, 3, 5]
        assert script.hear() == 6
        assert script.hear() == [*range(1, 7)]
