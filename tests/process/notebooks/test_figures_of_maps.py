"""The figures of tasks in a real kernel, above all on its kept cluster."""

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
            shown = kernel.run(
                "parallelz.map(draw, [True, False], n=1, progress=False, context='spawn');"
            )
            assert (shown.text, shown.count("image/png")) == ("", 2)


FRAMES = """
import functools, io, parallelz, matplotlib.pyplot as plt
def is_drawn():
    plt.savefig(file := io.BytesIO(), format="rgba")
    return min(file.getvalue()) < 255
@functools.cache
def own_line():
    return plt.subplots(figsize=(1, 1))[1].plot([0, 1])[0]
def on_own_figure(k):
    own_line().set_ydata([0, k])
    return is_drawn()
@functools.cache
def own_figures():
    return [plt.subplots(figsize=(1, 1))[0] for _ in range(2)]
def reads_pixels(k):
    for figure in own_figures():
        figure.canvas.draw()
    return all(min(bytes(each.canvas.buffer_rgba())) < 255 for each in own_figures())
def on_figure_of_cell(k):
    plt.title(k)
    line.set_ydata([0, k])
    return plt.gcf() is line.figure
def on_two_figures(k):
    return {plt.figure(1), plt.figure(2)} == {line.figure, other}
def on_new_figure(k):
    plt.plot([0, k])
    plt.axis("off")  # so that it has no ticks yet
    return len(plt.gca().lines) == 1
norm = plt.Normalize()
def with_shared_norm(k):
    plt.close("all")
    norm.autoscale([0, k + 1])
    plt.imshow([[0, k]], norm=norm)
    return len(plt.gca().images) == 1
"""


@pytest.mark.parametrize(
    "context", ["spawn", pytest.param(None, marks=pytest.mark.linux(reason="it forks"))]
)
def test_tasks_that_reuse_a_figure_save_no_blank_frames(tmp_path, context):
    pytest.importorskip("matplotlib")
    run = "print(parallelz.map({}, range(3), n=1, progress=False, context={!r}))".format
    with running_kernel(tmp_path, FRAMES) as kernel:
        shown = kernel.run(run("on_own_figure", context))
        assert (shown.text, shown.count("image/png")) == ("[True, True, True]\n", 1)
        for function in ("reads_pixels", "on_new_figure", "with_shared_norm"):
            assert kernel.run(run(function, context)).text == "[True, True, True]\n"
        context = context or "script"  # which forks although a figure is open
        cell = "line, = plt.plot([0, 1])\n" + run("on_figure_of_cell", context)
        assert kernel.run(cell).text == "[True, True, True]\n"
        cell = "line, = plt.plot([0, 1]); other = plt.subplots()[0]\n"
        assert kernel.run(cell + run("on_two_figures", context)).text == "[True, True, True]\n"


OF_THE_CELL = """
import parallelz, matplotlib.pyplot as plt
def open_count(_):
    return len(plt.get_fignums())
def is_current(_):
    return plt.gcf() is figures[0]
def keep_figures_open(k):
    if k == 0 and figures:
        get_ipython().run_line_magic("config", "InlineBackend.close_figures = False")
        plt.figure(7)
    return plt.gcf().number
def run(f, items):
    print(parallelz.map(f, items, n=1, progress=False, context="spawn"))
    plt.close("all")
def new_figures(count):
    return [plt.subplots(figsize=(1, 1))[0] for _ in range(count)]
"""


def test_which_figures_of_the_cell_stay_open(tmp_path):
    pytest.importorskip("matplotlib")
    with running_kernel(tmp_path, OF_THE_CELL) as kernel:
        # Figures that are items must not pile up.
        assert kernel.run("run(open_count, new_figures(4))").text == "[1, 2, 2, 2]\n"

        shown = kernel.run(
            "figures = new_figures(2)\n"
            "run(lambda k: (k or plt.figure(figures[0])) and is_current(k), range(3))"
        )
        assert (shown.text, shown.count("image/png")) == ("[True, True, True]\n", 2)

        cell = "figures = new_figures(1); run(keep_figures_open, range(2))"
        assert kernel.run(cell).text.endswith("[7, 7]\n")

        # These engines serve later calls, too.
        cell = "with parallelz.using(n=1): print(parallelz.map(open_count, new_figures(2)))"
        assert "[1, 1]\n" in kernel.run(cell + "; plt.close('all')").text


REDRAWN = """
import parallelz, matplotlib.pyplot as plt
def redraw(k, displays):
    fig.clear()
    fig.suptitle(f"step {k}")
    fig.add_subplot()
    if displays:
        display(fig)
"""


def test_a_figure_of_the_cell_is_shown_once_unless_tasks_display_it(tmp_path):
    pytest.importorskip("matplotlib")
    with running_kernel(tmp_path, REDRAWN) as kernel:
        for displays, count in (False, 1), (True, 4):
            shown = kernel.run(
                "fig = plt.figure(figsize=(1, 1))\n"
                f"parallelz.map(redraw, range(3), [{displays}] * 3, n=1, progress=False,"
                " context='spawn')\n"
                "plt.close(fig)"
            )
            assert (shown.text, shown.count("image/png")) == ("", count)
