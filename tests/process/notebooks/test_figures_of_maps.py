"""The figures of tasks on the kept cluster of a real kernel."""

import pytest
from helpers_kernel import running_kernel

pytestmark = pytest.mark.process

FIRST_CELL = """
import time, parallelz, matplotlib.pyplot as plt
def draw(shows):
    plt.figure(figsize=(1, 1)).add_subplot().axis("off")
    if shows:
        plt.show()
draw(True)
"""


def test_maps_after_a_pause_show_their_figures_too(tmp_path):
    pytest.importorskip("matplotlib")
    with running_kernel(tmp_path, FIRST_CELL) as kernel:
        for pause_s in (0, 1.5):  # in which the next engine imports matplotlib
            kernel.run(f"time.sleep({pause_s})")
            shown = kernel.run("parallelz.map(draw, [True, False], n=1, progress=False);")
            assert (shown.text, shown.count("image/png")) == ("", 2)
