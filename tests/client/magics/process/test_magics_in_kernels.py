"""`%px` in a real kernel, as notebooks use it."""

from __future__ import annotations

import os
import re
import signal
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest
from helpers_systems import WINDOWS

from parallelz import Client

jupyter = pytest.importorskip("jupyter_client.manager")
pytestmark = pytest.mark.process

TIMEOUT_S = 60

WAITING = """%%px --progress-after -1
import time
print("begun")
time.sleep(60)"""


class Notebook:
    """Runs cells, and keeps what each shows.

    Attributes
    ----------
    displays
        What the last cell has displayed, by kind.
    streams
        The names of the streams to which it has written.
    widgets
        The state of each widget that the browser would show.
    answers
        What the user types when the cell asks. Then the user presses the stop button.
    """

    def __init__(self) -> None:
        self.widgets: dict[str, dict[str, Any]] = {}
        self.manager, self.client = jupyter.start_new_kernel(startup_timeout=TIMEOUT_S)
        self.answers: list[str] = []

    def run(
        self, cell: str, on_output: Callable[[str], object] = lambda text: None
    ) -> tuple[list[str], dict[str, Any]]:
        """Run a cell; return the texts below it, and the reply of the kernel."""
        texts: dict[str, str] = {}
        self.displays: list[dict[str, str]] = []
        self.streams: set[str] = set()

        def take(message: dict[str, Any]) -> None:
            kind, content = message["msg_type"], message["content"]
            if kind == "stream":
                name = content["name"]
                self.streams.add(name)
                texts[name] = texts.get(name, "") + content["text"]
            elif kind in ("display_data", "update_display_data"):
                name = content["transient"].get("display_id", message["msg_id"])
                texts[name] = content["data"].get("text/plain", "")
                self.displays.append(content["data"])
            else:
                self._note_widget(message)
                return
            on_output(texts[name])

        reply = self.client.execute_interactive(
            cell, output_hook=take, stdin_hook=self._answer, timeout=TIMEOUT_S
        )
        return list(filter(None, texts.values())), reply["content"]

    def _note_widget(self, message: dict[str, Any]) -> None:
        if message["msg_type"] in ("comm_open", "comm_msg"):
            content = message["content"]
            state = self.widgets.setdefault(content["comm_id"], {})
            state |= content["data"].get("state", {})

    def widget(self, **expected: object) -> str:
        """Wait until there is a widget with these values; return its id."""
        while True:
            for comm_id, state in self.widgets.items():
                if expected.items() <= state.items():
                    return comm_id
            self._note_widget(self.client.get_iopub_msg(timeout=TIMEOUT_S))

    def use(self, comm_id: str, data: dict[str, object]) -> None:
        """Do what the browser does when a user touches a widget."""
        content = {"comm_id": comm_id, "data": data}
        self.client.shell_channel.send(self.client.session.msg("comm_msg", content))

    def _answer(self, request: dict[str, Any]) -> None:
        if self.answers:
            self.client.input(self.answers.pop(0))
        else:
            self.press_stop()

    def press_stop(self) -> None:
        """Do what the stop button does."""
        if WINDOWS:
            from jupyter_client.win_interrupt import send_interrupt

            send_interrupt(self.manager.provisioner.process.win32_interrupt_event)
        else:
            os.killpg(os.getpgid(self.manager.provisioner.pid), signal.SIGINT)

    def close(self) -> None:
        self.client.stop_channels()
        self.manager.shutdown_kernel(now=True)


@pytest.fixture(scope="module")
def notebook(cluster: Client, cluster_profile_dir: Path) -> Iterator[Notebook]:
    """Return a notebook that has connected to the cluster, and done nothing else."""
    notebook = Notebook()
    cell = f"import parallelz\nrc = parallelz.Client(profile_dir={str(cluster_profile_dir)!r})"
    _, reply = notebook.run(cell)
    assert reply["status"] == "ok", reply
    # Completions give up soon, which is too soon for a busy machine.
    notebook.run(f"parallelz.client.views.direct.ANSWER_TIMEOUT_S = {TIMEOUT_S}")
    yield notebook
    notebook.close()


def test_the_output_of_each_engine_stays_together(notebook: Notebook, rc: Client) -> None:
    rc[:].scatter("rank", range(2), flatten=True, block=True)
    shown, reply = notebook.run(
        "%%px\nimport time\nfor step in range(4):\n    print(rank, step)\n    time.sleep(0.15)"
    )
    assert reply["status"] == "ok"
    steps = ["".join(f"\n{rank} {step}" for step in range(4)) for rank in range(2)]
    assert shown == [f"[stdout:0]{steps[0]}\n[stdout:1]{steps[1]}"]
    shown, _ = notebook.run("%px print('same')")
    assert shown == ["[stdout:0-1] same"]


def test_hits_of_the_cache_do_not_look_like_errors(notebook: Notebook, tmp_path: Path) -> None:
    notebook.run(
        "def mapped():\n    with parallelz.using(rc):\n"
        f"        parallelz.map(abs, range(4), cache={str(tmp_path)!r})\nmapped()"
    )
    (found, bar), _ = notebook.run("mapped()")
    assert (found, notebook.streams) == (
        "Found 4 of 4 results of abs in the cache\n",
        {"stdout"},
    )
    assert "4/4" in bar
    assert "?" not in bar
    notebook.run(
        "import contextlib, io\nwith contextlib.redirect_stdout(io.StringIO()):\n    mapped()"
    )
    assert notebook.streams == {"stderr"}  # and not among the user's data


def test_the_stop_button_interrupts_the_engines(notebook: Notebook, rc: Client) -> None:
    def stop(text: str) -> None:
        if text == "[stdout:0-1] begun":
            notebook.press_stop()

    shown, reply = notebook.run(WAITING, stop)
    assert reply["status"] == "error"  # otherwise the next cells would run
    assert reply["evalue"] == "the cell was interrupted"
    assert any("Sending signal SIGINT to engines" in text for text in shown)
    rc[:].apply_async(abs, 1).get(TIMEOUT_S)


INTERRUPT_AFTER_UPDATE = """
import _thread
from parallelz.client.magics.cell_output import NotebookOutput

class Interrupting:
    __del__ = _thread.interrupt_main  # is written in C, so Python notices the signal only later

def update(*args, **kwargs):
    del NotebookOutput.update
    return Interrupting()

NotebookOutput.update = update
"""


def test_an_interrupt_between_two_updates_reaches_the_engines(
    notebook: Notebook, rc: Client
) -> None:
    notebook.run(INTERRUPT_AFTER_UPDATE)
    _, reply = notebook.run(WAITING)
    assert reply["evalue"] == "the cell was interrupted"
    rc[:].apply_async(abs, 1).get(TIMEOUT_S)


def test_figures_and_tables_are_shown_as_such(notebook: Notebook) -> None:
    shown, reply = notebook.run(
        "%%px --targets [0]\nimport matplotlib.pyplot as plt, pandas\nplt.plot([1, 2])\n"
        "plt.show()\npandas.DataFrame({'a': [1]})"
    )
    assert reply["status"] == "ok"
    # Without texts, such as the progress of a slow engine.
    figure, table = (each for each in notebook.displays if each.keys() > {"text/plain"})
    assert figure["image/png"].startswith("iVBOR")  # PNG in base64
    assert "<table" in table["text/html"]
    assert [text for text in shown if "[output:0]" in text and "Out[0:" in text]


def test_a_plot_that_is_drawn_again_replaces_the_old_one(notebook: Notebook) -> None:
    shown, _ = notebook.run(
        "%%px --targets [0]\nimport time\n"
        "from IPython.display import HTML, clear_output, display\n"
        "for step in range(3):\n    clear_output(wait=True)\n    display(HTML(str(step)))\n"
        "    time.sleep(0.15)"
    )
    assert shown == ["[output:0] \n", "<IPython.core.display.HTML object>"]
    assert notebook.displays[-1]["text/html"] == "2"


def test_an_error_is_that_of_the_cell(notebook: Notebook) -> None:
    shown, reply = notebook.run("%px 1 / 0")
    assert reply["ename"] == "AlreadyDisplayedError"
    assert reply["evalue"] == "2 errors"
    assert shown[0].startswith("[error:")  # of both engines, unless one of them is late


def test_names_of_the_engines_are_completed(notebook: Notebook, rc: Client) -> None:
    rc[:]["long_name_there"] = 1
    code = "%px long_na"
    reply = notebook.client.complete(code, len(code), reply=True, timeout=TIMEOUT_S)
    assert reply["content"]["matches"] == ["long_name_there"]


def test_autopx_sends_cells_until_it_is_called_again(notebook: Notebook, rc: Client) -> None:
    for cell in ("%autopx", "a = 1\nb = a + 1", "%autopx", "b = 'here'"):
        assert notebook.run(cell)[1]["status"] == "ok"
    assert rc[:]["b"] == [2, 2]


def test_a_slider_of_an_engine_works_there(notebook: Notebook, rc: Client) -> None:
    _, reply = notebook.run(
        "%%px --targets [1]\nfrom ipywidgets import interact\nseen = []\n"
        "def square(x):\n    print('the square is', x**2)\n    seen.append(x)\n"
        "interact(square, x=(0, 10));"
    )
    assert reply["status"] == "ok"
    slider = notebook.widget(_model_name="IntSliderModel", value=5)
    notebook.use(slider, {"method": "update", "state": {"value": 7}, "buffer_paths": []})
    text = {"output_type": "stream", "name": "stdout", "text": "the square is 49\n"}
    notebook.widget(_model_name="OutputModel", outputs=[text])
    assert rc[1]["seen"] == [5, 7]
    notebook.widgets.clear()
    notebook.use(slider, {"method": "request_state"})  # as a browser that is loaded again
    assert notebook.widget(_model_name="IntSliderModel", value=7) == slider


def test_an_error_in_a_handler_is_shown(notebook: Notebook) -> None:
    notebook.run(
        "%%px --targets [0]\nfrom ipywidgets import Button\nbutton = Button()\n"
        "button.on_click(lambda _: 1 / 0)\nbutton"
    )
    button = notebook.widget(_model_name="ButtonModel")
    notebook.use(button, {"method": "custom", "content": {"event": "click"}})
    while True:
        message = notebook.client.get_iopub_msg(timeout=TIMEOUT_S)
        if "ZeroDivisionError" in message["content"].get("text", ""):
            break


def test_bars_of_a_map_end_where_their_tasks_did(notebook: Notebook) -> None:
    notebook.run(
        "def train(rate):\n    from tqdm.notebook import tqdm\n"
        "    for _ in tqdm(range(1_000_000), f'rate {rate}'):\n        pass\n"
        "rc.load_balanced_view().map_sync(train, [1, 2])"
    )
    views = [each["application/vnd.jupyter.widget-view+json"] for each in notebook.displays]
    assert {view["model_id"] for view in views} <= notebook.widgets.keys()
    assert len(views) == 2
    notebook.widget(value="rate\u20071:\u2007100%")
    notebook.widget(value="rate\u20072:\u2007100%")


def test_blocking_calls_show_the_figures_of_their_tasks(notebook: Notebook) -> None:
    draw = "def draw():\n    import matplotlib.pyplot as plt\n    plt.plot([1, 2])\n"
    notebook.run(draw + "rc[0].apply_sync(draw)")
    assert ["image/png" in display for display in notebook.displays] == [True]


def test_the_text_of_a_progress_bar_says_how_far_it_came(notebook: Notebook) -> None:
    shown, _ = notebook.run("rc[:].map_async(abs, range(4)).wait_interactive();")
    assert "100%" in shown[0]


STOPPING = """%%px --targets 0
for step in range(3):
    breakpoint()
    print("done", step)"""


def test_a_breakpoint_asks_below_the_cell(notebook: Notebook, rc: Client) -> None:
    notebook.answers = ["p step", "n", "c", "p 'second'", "!step = 'changed'", "c", "c"]
    shown, reply = notebook.run(STOPPING)
    assert reply["status"] == "ok"
    assert not notebook.answers
    text = "".join(shown)
    assert "'second'" in text
    assert "done changed" in text


def test_the_stop_button_ends_a_debugger_and_its_task(notebook: Notebook, rc: Client) -> None:
    shown, reply = notebook.run(STOPPING)
    assert reply["evalue"] == "the cell was interrupted"
    assert rc[0].apply_async(abs, -1).get(TIMEOUT_S) == 1
    notebook.answers = ["up", "p 6 * 7", "q"]
    notebook.run("%px 1 / 0")
    shown, reply = notebook.run("%pxdebug 1")
    assert reply["status"] == "ok"
    assert "42" in "".join(shown)


def test_breakpoints_do_not_stop_a_notebook_that_runs_without_its_user(
    notebook: Notebook,
) -> None:
    shown: list[str] = []
    reply = notebook.client.execute_interactive(
        STOPPING,
        allow_stdin=False,
        output_hook=lambda message: shown.append(str(message["content"])),
        timeout=TIMEOUT_S,
    )
    assert reply["content"]["status"] == "ok"
    assert "nobody answered its debugger" in "".join(shown)


def pictures(notebook: Notebook, cell: str) -> int:
    _, reply = notebook.run(cell)
    assert reply["status"] == "ok", reply
    return sum("image/png" in display for display in notebook.displays)


def test_each_figure_of_a_task_appears_once(notebook: Notebook) -> None:
    notebook.run(
        "%matplotlib inline\nimport matplotlib.pyplot as plt\n"
        "def draw(then):\n"
        "    import pickle\n"
        "    figure, axes = plt.subplots(figsize=(1, 1))\n"
        "    return eval(then)"
    )
    returned = ["figure", "{'in': [axes]}", "(plt.show(), figure)"]
    kept = ["None", "len(pickle.dumps(figure))"]
    for then in returned + kept:
        assert pictures(notebook, f"value = rc[0].apply_sync(draw, {then!r})") == 1, then


def test_a_failed_map_shows_items_and_the_users_line_once(notebook: Notebook) -> None:
    notebook.run("import json\ndef parse(text):\n    return json.loads(text)")
    _, reply = notebook.run("rc.load_balanced_view().map_sync(parse, ['1', 'x', '2', 'y'])")
    coloured = "\n".join(reply["traceback"])
    shown = re.sub(r"\x1b\[[\d;]*m", "", coloured)
    assert shown != coloured
    assert "parse failed for items 1, 3 on engine" in shown
    assert shown.count("return json.loads(text)") == shown.count("Expecting value") == 1
    assert shown.count('File "Cell In[') == 2
    assert "decoder.py" not in shown


def test_the_bar_of_a_map_with_failures_ends_red(notebook: Notebook) -> None:
    for items, is_red in (("12", False), ("1x", True)):
        notebook.run(f"rc.load_balanced_view().map_async(int, {items!r}).wait_interactive()")
        html = notebook.displays[-1]["text/html"]
        assert '<progress value="2" max="2"' in html
        assert ("accent-color" in html) == is_red


def test_a_map_in_one_call_shows_its_bar_its_output_and_its_error(notebook: Notebook) -> None:
    cell = "import parallelz\ndef root(x):\n    print('at', x)\n    return 1 / x\n"
    shown, reply = notebook.run(cell + "parallelz.map(root, [1, 0], n=1)")
    assert "at 1\nat 0\n" in shown
    assert "1 failure" in notebook.displays[-1]["text/html"]
    assert len(shown) == 2  # and no warning
    assert "Arguments of item 1: 0" in "".join(reply["traceback"])
    kept = "parallelz.parallel_map.cluster.providers.kept_cluster"
    notebook.run(f"from {kept} import keeper; keeper.stop()")  # the kernel outlasts this test


def test_tab_completes_the_names_of_engines_after_an_index(
    notebook: Notebook, rc: Client
) -> None:
    def matches(code: str) -> list[str]:
        return notebook.client.complete(code, reply=True, timeout=TIMEOUT_S)["content"][
            "matches"
        ]

    rc[:]["long_name"] = 1
    rc[1]["long_other"] = 1
    assert matches('rc[:]["long_') == matches("x = rc[::2]['long_n") == ["long_name"]
    assert matches('rc[-1]["long_o') == matches('rc[1, 0]["long_o') == ["long_other"]
    assert "long_name" not in matches('rc[7]["long_') + matches('rc[exit()]["long_')


def test_stacks_name_cells_as_tracebacks_do(notebook: Notebook) -> None:
    cell = """import time
def wait():
    parallelz.publish_data({"begun": True}); time.sleep(60)
ar = rc[0].apply_async(wait)
while not ar.data:
    ar.wait(0.01)
print(rc.stacks(0))
ar.cancel(); ar.wait();"""
    (shown,), _ = notebook.run(cell)
    assert re.search(r'File "Cell In\[\d+\]", line 3, in wait', shown), shown


def test_a_report_shows_a_link(notebook: Notebook, tmp_path: Path) -> None:
    notebook.run(f"rc.report({str(tmp_path / 'my run.html')!r}, rc[0].apply_async(abs, 1))")
    (display,) = notebook.displays
    assert re.search(r'<a href="[^"]*my%20run.html"', display["text/html"])
