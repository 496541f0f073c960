"""parallelz in JupyterLab, as its users see it.

Set PARALLELZ_PICTURES to a directory to look at what the tests see.
"""

from __future__ import annotations

import os
from collections.abc import Iterator
from pathlib import Path

import pytest
from helpers_browser import opened_page
from helpers_lab import Lab, obstacle, running_lab, write_notebook

from parallelz import Client

pytestmark = [pytest.mark.service, pytest.mark.timeout(600)]

SERVER = """
import time
import parallelz
rc = parallelz.Client(profile_dir={profile_dir!r})
go = {go!r}
rc[:].push(dict(go=go), block=True)
rc
"""

BARS = """
%%px
import os, time
from tqdm.auto import tqdm
print("begun")
for step in tqdm(range(4), "steps", mininterval=0):
    while step == 2 and not os.path.exists(go):
        time.sleep(0.01)
"""

SLIDER = """
%%px --targets 0
from ipywidgets import interact
@interact(x=(0, 10))
def square(x):
    print("the square is", x ** 2)
"""

FAILING = """
%%px
def invert(x):
    return 1 / x
invert(0)
"""

WAITING = """
print("waiting")
rc[:].apply_sync(time.sleep, 100)
"""

TABLE = "rc.widget()"

MAP = """
import matplotlib.pyplot as plt
from tqdm.auto import tqdm
def survey(k):
    print("surveying", k)
    for step in tqdm(range(4), f"site {k}", mininterval=0):
        time.sleep(100 if (k, step) == (1, 2) else 0)
    plt.figure(figsize=(2, 1)).add_subplot().plot([0, 1])
parallelz.map(survey, range(2), n=1)
"""


@pytest.fixture
def lab(rc: Client, cluster_profile_dir: Path, tmp_path: Path) -> Iterator[Lab]:
    """Open a notebook whose cells are those above."""
    if reason := obstacle():
        if os.environ.get("PARALLELZ_REQUIRE_SERVICES"):
            pytest.fail(reason)
        pytest.skip(reason)
    server = SERVER.format(profile_dir=str(cluster_profile_dir), go=str(tmp_path / "go"))
    notebooks = tmp_path / "notebooks"
    notebooks.mkdir()
    cells = [server, BARS, SLIDER, FAILING, WAITING, TABLE, MAP]
    write_notebook(notebooks / "cells.ipynb", [cell.strip() for cell in cells])
    with (
        running_lab(notebooks) as url,
        opened_page(
            f"{url}doc/tree/cells.ipynb", tmp_path / "browser", size="1000,1800"
        ) as page,
    ):
        yield Lab(page)


def test_cells_show_what_engines_do_and_stop_them(lab: Lab, tmp_path: Path) -> None:
    connecting, bars, slider, failing, waiting, table = range(6)
    lab.run(connecting)
    lab.wait_for(connecting, "Client 2 engines")

    lab.run(bars)
    lab.wait_for(bars, "begun", "steps:  50%")
    lab.page.keep_picture("lab-running")
    (tmp_path / "go").touch()
    lab.wait_idle()
    # The page may draw an update after the kernel has become idle.
    lab.page.wait_for("!notebook.node.innerText.includes('50%')")
    lab.wait_for(bars, "steps: 100%")
    assert "50%" not in lab.output(bars)

    lab.run(slider)
    lab.wait_for(slider, "the square is 25")
    lab.page.run("document.querySelector('.noUi-handle').focus()")
    lab.page.press("ArrowRight")
    lab.wait_for(slider, "the square is 36")

    lab.run(failing)
    lab.wait_for(failing, "ZeroDivisionError", "2 errors")
    lab.wait_idle()
    assert lab.output(failing).count("return 1 / x") == 1

    lab.run(waiting)
    lab.wait_for(waiting, "waiting")
    lab.do("notebook:interrupt-kernel")
    lab.wait_for(waiting, "KeyboardInterrupt", "The tasks of this call were cancelled.")
    assert "async_result.py" not in lab.output(waiting)
    lab.wait_idle()  # the kernel aborts cells that come right after an error

    lab.run(table)
    lab.wait_for(table, "2 engines; tasks: 0 running, 0 queued, 0 waiting")

    lab.page.keep_picture("lab")
    lab.use_dark()
    lab.page.keep_picture("lab-dark")

    lab.do("docmanager:save")
    lab.page.wait_for("!notebook.context.model.dirty")
    lab.reload()
    lab.wait_for(slider, "the square is 36")
    lab.wait_for(table, "2 engines; tasks: 0 running, 0 queued, 0 waiting")
    lab.page.keep_picture("lab-reloaded")


@pytest.mark.linux(reason="only Linux forks a kernel")
def test_a_map_on_forks_shows_bars_and_figures_and_can_be_stopped(lab: Lab) -> None:
    pytest.importorskip("matplotlib")
    connecting, mapping = 0, 6
    lab.run(connecting)
    lab.run(mapping)
    lab.wait_for(mapping, "surveying 1", "site 1: 50%", "1/2")
    output = f"notebook.content.widgets[{mapping}].outputArea.node"
    lab.page.wait_for(f"Boolean({output}.querySelector('img'))")
    lab.do("notebook:interrupt-kernel")
    lab.wait_for(mapping, "KeyboardInterrupt")
    assert "new processes" not in lab.output(mapping)
    lab.wait_idle()
    lab.page.keep_picture("lab-map")
