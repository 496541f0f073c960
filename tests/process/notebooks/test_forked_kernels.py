"""Maps whose workers are forks of a real kernel."""

import psutil
import pytest
from helpers_kernel import TIMEOUT_S, running_kernel
from helpers_processes import survivors

pytestmark = [pytest.mark.process, pytest.mark.linux(reason="only Linux forks a kernel")]

WIDGET = "application/vnd.jupyter.widget-view+json"

# Only a fork has `sys.mark`, and `lock` has no pickle.
FIRST_CELL = """
import functools, logging, os, subprocess, sys, threading, time, parallelz
forked = functools.partial(parallelz.map, n=2, progress=False)
as_script = functools.partial(forked, context="script")
sys.mark, lock = 7, threading.Lock()
def is_fork(_):
    return hasattr(sys, "mark")
def wait_at_two(k):
    if k == 2:
        print("waiting", flush=True)
        time.sleep(1000)
    return k + sys.mark
"""


@pytest.fixture(scope="module")
def kernel(tmp_path_factory):
    with running_kernel(tmp_path_factory.mktemp("notebook"), FIRST_CELL) as kernel:
        yield kernel


@pytest.fixture
def own_kernel(tmp_path):
    """Start a kernel for a test that harms it, or that leaves it with a kept cluster."""
    with running_kernel(tmp_path, FIRST_CELL) as kernel:
        yield kernel


def test_all_kinds_of_output_reach_the_cell_once(kernel):
    shown = kernel.run("""
from IPython.display import HTML
log = logging.getLogger("survey")
log.addHandler(logging.StreamHandler())
def report(k):
    print(f"printed-{k}")
    log.warning("logged-%d", k)
    os.write(1, b"native-%d\\n" % k)
    subprocess.run(["echo", f"program-{k}"], stdout=sys.stdout)
    display(HTML(f"<b>{k}</b>"))
    return k + sys.mark
print("before")
print(sum(forked(report, range(2))))
""")
    kinds = ("printed", "logged", "native", "program")
    expected = ["before", "15", *(f"{kind}-{k}" for kind in kinds for k in range(2))]
    assert sorted(shown.text.split()) == sorted(expected)
    assert sorted(each["text/html"] for each in shown.displays) == ["<b>0</b>", "<b>1</b>"]

    captured = kernel.run("%%capture kept\n_ = forked(lambda k: log.warning('record'), [0])")
    assert (captured.text + kernel.run("print(kept.stderr)").text).split() == ["record"]


def test_output_that_cannot_reach_the_cell_gets_a_warning(kernel):
    shown = kernel.run("""
sys.publish = get_ipython().display_pub.publish
forked(lambda k: sys.publish({"text/plain": "a value"}), [0]);
""")
    assert "that output is lost" in shown.text


def test_figures_appear_once_and_open_ones_can_be_drawn_on(kernel):
    pytest.importorskip("matplotlib")
    first_import = kernel.run("""
def draw(shows):
    import matplotlib.pyplot as plt
    plt.figure(figsize=(1, 1)).add_subplot().axis("off")
    if shows:
        plt.show()
forked(draw, [True, False], n=1);
""")
    assert first_import.count("image/png") == 2, first_import.text

    beside_open = kernel.run("""
import matplotlib.pyplot as plt
draw(False)
as_script(draw, [True, False, True]);
""")
    assert (beside_open.text, beside_open.count("image/png")) == ("", 4)

    frames = kernel.run("""
[line] = plt.figure(figsize=(1, 1)).add_subplot().plot([0, 1])
def frame(width):
    line.set_linewidth(width)
    plt.savefig(f"{width}.png")
    return float(plt.imread(f"{width}.png").sum())
print(as_script(frame, [1, 4, 9]) == [frame(width) for width in [1, 4, 9]])
""")
    assert (frames.text, frames.count("image/png")) == ("True\n", 1)


def test_tasks_create_and_read_widgets_but_cannot_change_those_of_the_notebook(kernel):
    pytest.importorskip("ipywidgets")
    kernel.run("import ipywidgets\nslider = ipywidgets.IntSlider(3)")
    shown = kernel.run("forked(lambda k: display(ipywidgets.IntText(slider.value)), [0]);")
    [display] = shown.displays
    assert (shown.text, display["text/plain"]) == ("", "IntText(value=3)")
    assert display[WIDGET]["model_id"] in shown.widget_ids

    shown = kernel.run(
        "forked(lambda k: setattr(slider, 'value', k), [5])\nprint(slider.value)"
    )
    assert "tasks change a widget of your notebook" in shown.text
    assert "3" in shown.text.splitlines()


def test_the_bar_of_a_task_does_not_disturb_the_map(kernel):
    pytest.importorskip("ipywidgets")
    shown = kernel.run(
        "from tqdm.auto import tqdm\nprint(forked(lambda k: sum(tqdm(range(k))), [5]))"
    )
    assert shown.text.endswith("[10]\n")
    assert "Warning" not in shown.text


def test_stop_keeps_the_finished_results(kernel):
    def stop(text):
        if "waiting" in text:
            kernel.press_stop()

    shown = kernel.run("forked(wait_at_two, range(4), n=1)", stop)
    assert "KeyboardInterrupt" in shown.text
    assert kernel.run("print(parallelz.finished_results())").text == "{0: 7, 1: 8}\n"


def test_cache_and_seed(kernel):
    pytest.importorskip("numpy")
    shown = kernel.run("""
import random
def draw_number(k):
    print("computed")
    return random.random(), is_fork(k)
first, again = (forked(draw_number, range(2), seed=1, cache="results") for _ in range(2))
uncached = forked(draw_number, range(2), seed=1, n=1)
print(first == again == uncached, first[0] != first[1], first[0][1])
""")
    assert shown.text.count("computed") == 4
    assert shown.text.endswith("True True True\n")


def test_a_retry_after_a_crash_runs_on_another_fork(kernel):
    shown = kernel.run("""
def crash_once(k):
    if not os.path.exists("crashed"):
        os.mkdir("crashed")
        os._exit(3)
    display({"text/html": "again"}, raw=True)
    return sys.mark
print(forked(crash_once, [0], retries=1))
""")
    assert shown.text.endswith("[7]\n")
    assert shown.count("text/html") == 1


def test_imap_and_items_without_a_pickle(kernel):
    shown = kernel.run("""
print(forked(lambda each: each.locked(), [lock], copy=False))
print(*parallelz.imap(is_fork, iter(range(2)), n=1, progress=False))
""")
    assert shown.text == "[False]\nTrue True\n"


def test_an_item_without_a_pickle_gets_advice(kernel):
    assert "pass copy=False" in kernel.run("forked(id, [[(k for k in ())]])").text


def test_maps_the_cache_and_imap_need_no_cluster(kernel):
    shown = kernel.run("""
def parent(_):
    return os.getppid()
parents = [*forked(parent, [0]), *forked(parent, [0], cache="parents")]
print({*parents, *parallelz.imap(parent, [0], progress=False)} == {os.getpid()})
""")
    assert shown.text == "True\n"


def test_an_imap_goes_on_in_later_cells_and_other_maps_get_forks(kernel):
    first = kernel.run("""
def announce(k):
    print("item", k)
    display({"text/html": str(k)}, raw=True)
    return k + sys.mark
results = parallelz.imap(announce, range(4), n=2, progress=False)
print(next(results))
""")
    assert kernel.run("print(forked(is_fork, [0]))").text == "[True]\n"
    last = kernel.run("print([*results])")
    assert first.text.endswith("7\n")
    assert last.text.endswith("[8, 9, 10]\n")
    assert (first.text + last.text).count("item") == 4
    shown = [each["text/html"] for each in (*first.displays, *last.displays)]
    assert sorted(shown) == [*"0123"]


def test_a_task_shows_only_the_last_frame_of_an_animation(kernel):
    shown = kernel.run("""
from IPython.display import clear_output
def animate(_):
    for frame in "abc":
        clear_output(wait=True)
        display({"text/html": frame}, raw=True)
forked(animate, [0]);
""")
    assert [each["text/html"] for each in shown.displays] == ["c"]


def test_a_write_to_an_array_of_a_cell_is_an_error(kernel):
    pytest.importorskip("numpy")
    kernel.run("""
import numpy
spectra = {"north": [numpy.zeros(2)]}
def fill(k):
    spectra["north"][0][k] = 1
    return k
""")
    assert "read-only" in kernel.run("forked(fill, [0])").text
    assert kernel.run("print(as_script(fill, [0]), fill(1))").text == "[0] 1\n"


def test_an_object_can_write_to_its_array_although_a_cell_names_that(kernel):
    pytest.importorskip("numpy")
    shown = kernel.run("""
import numpy, types
field = numpy.zeros(2)
solver = types.SimpleNamespace(work=field)
def solve(k):
    solver.work[:] = k
    return int(field.sum()), field.flags.writeable
print(forked(solve, [3]), field.flags.writeable)
""")
    assert shown.text.endswith("[(6, False)] True\n")


def test_tasks_cannot_use_the_prompt_but_have_an_event_loop(kernel):
    shown = kernel.run("""
import asyncio
def await_five():
    return asyncio.get_event_loop().run_until_complete(asyncio.sleep(0, 5))
steps = [input, lambda: exit(), await_five]
asked, left, awaited = forked(lambda k: steps[k](), range(3), n=1, return_exceptions=True)
print(isinstance(asked, NotImplementedError), "SystemExit" in str(left), awaited)
""")
    assert shown.text == "True True 5\n"


def test_workers_do_not_finalize_the_objects_of_the_notebook(kernel):
    shown = kernel.run("""
import tempfile
folder, file = tempfile.TemporaryDirectory(), tempfile.NamedTemporaryFile()
forked(is_fork, range(2))
print(os.path.exists(folder.name), os.path.exists(file.name))
folder.cleanup(), file.close();
""")
    assert shown.text == "True True\n"


def test_a_task_can_run_a_map(kernel):
    shown = kernel.run("print(forked(lambda k: forked(abs, [k], n=1), [-1]))")
    assert shown.text == "[[1]]\n"


def test_forks_of_multiprocessing_keep_the_streams_of_the_kernel(kernel):
    shown = kernel.run("""
import multiprocessing
forked(is_fork, [0])
def describe(_):
    return type(get_ipython()).__name__, type(sys.stdout).write.__module__
with multiprocessing.get_context("fork").Pool(1) as pool:
    print(*pool.apply(describe, [0]))
""")
    assert shown.text.endswith("ZMQInteractiveShell ipykernel.iostream\n")


def test_a_kernel_that_lacks_a_private_part_is_not_forked(kernel):
    shown = kernel.run("""
from unittest import mock
with mock.patch.object(get_ipython().kernel, "comm_manager", None):
    as_script(os.mkdir, ["ran"])
""")
    assert 'cannot fork the kernel for context="script" with ipykernel' in shown.text
    assert kernel.run("print(os.path.exists('ran'))").text == "False\n"


def test_the_user_is_told_once_why_there_are_no_forks(kernel):
    shown = kernel.run("""
with parallelz.using(n=1):
    print(as_script(is_fork, [0]))
    print(as_script(is_fork, [0]))
""")
    assert shown.text.count("[False]") == 2
    assert shown.text.count('context="script" has no effect here') == 1
    assert "`using` block" in shown.text


def test_slow_starts_bring_no_advice_to_give_up_the_forks(kernel):
    shown = kernel.run("""
from unittest import mock
from parallelz.parallel_map import start_notice
with mock.patch.multiple(start_notice, SLOWDOWN_MIN=0, LOSSES=[(1, 0)]):
    print(forked(is_fork, [0]))
""")
    assert shown.text == "[True]\n"


def test_a_pool_does_not_know_the_option(kernel):
    shown = kernel.run(
        "with parallelz.Pool(1, context='script') as pool:\n    print(pool.map(is_fork, [0]))"
    )
    assert "[False]" in shown.text
    assert "the context 'script' is unknown" in shown.text


def test_a_chosen_start_method_counts_without_a_notice(own_kernel):
    assert own_kernel.run("print(forked(is_fork, [0], context='spawn'))").text == "[False]\n"
    own_kernel.run("import multiprocessing\nmultiprocessing.set_start_method('spawn')")
    assert own_kernel.run("print(forked(is_fork, [0]))").text == "[False]\n"
    shown = own_kernel.run("print(as_script(is_fork, [0]))")
    assert "[False]" in shown.text
    assert "because multiprocessing.set_start_method has chosen" in shown.text


def test_the_threads_of_a_library_prevent_forks_in_any_case(own_kernel):
    pytest.importorskip("polars")
    own_kernel.run("import polars\npolars.DataFrame({'a': [2, 1]}).lazy().sort('a').collect();")
    unsent = own_kernel.run("forked(lambda k: lock.locked(), [0])").text
    assert unsent.startswith("Workers are new processes, because polars runs threads.")
    assert "NameError" in unsent
    assert 'context="script"' not in unsent
    shown = own_kernel.run("print(as_script(is_fork, [0]))")
    assert "[False]" in shown.text
    assert "because polars runs threads" in shown.text


def test_a_map_works_while_the_debugger_is_attached(own_kernel):
    pytest.importorskip("debugpy")
    client = own_kernel.client
    for seq, command in enumerate(["initialize", "attach", "configurationDone"]):
        request = {"type": "request", "seq": seq, "command": command}
        request["arguments"] = {"adapterID": "python"}
        client.control_channel.send(client.session.msg("debug_request", request))
        assert client.get_control_msg(timeout=TIMEOUT_S)["content"]["success"]
    shown = own_kernel.run("print(forked(abs, [-1]), as_script(abs, [-2]))")
    assert shown.text.endswith("[1] [2]\n")


def test_nothing_outlasts_a_killed_kernel_and_a_new_one_gets_its_ports(own_kernel):
    manager = own_kernel.manager
    own_kernel.client.execute("[*parallelz.imap(wait_at_two, [2], n=1)]")
    own_kernel.wait_for_text("waiting")
    process = own_kernel.process
    forks = process.children(recursive=True)
    assert len(forks) >= 2  # the standby and a worker
    sockets_of = getattr(psutil.Process, "net_connections", None) or psutil.Process.connections
    held = [each for fork in forks for each in sockets_of(fork, "tcp")]
    assert [each for each in held if each.status == psutil.CONN_LISTEN] == []

    process.kill()
    manager.restart_kernel(now=True)
    own_kernel.client.wait_for_ready(timeout=TIMEOUT_S)
    assert own_kernel.run("print(6 * 7)").text == "42\n"
    assert survivors(forks, TIMEOUT_S) == []
