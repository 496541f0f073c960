"""What a newcomer reads after a common mistake, in a real kernel and in a script."""

from __future__ import annotations

import re
import subprocess
import sys
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from parallelz import Client
from parallelz.errors import PACKAGE_DIR

jupyter = pytest.importorskip("jupyter_client.manager")
pytestmark = pytest.mark.process

TIMEOUT_S = 120

SETUP = """
import json, parallelz
import tqdm.auto  # which no task uses

class Survey:
    price = 2

def add(a, b):
    return a + b

def fails_for_1(mistake):
    return lambda x: mistake(x) if x == 1 else x
"""

IN_TASKS = {
    "{'price': x}['prise']": "KeyError",
    "Survey().prise": "AttributeError",
    "prise": "NameError",
    "x / 0": "ZeroDivisionError",
    "float('n/a')": "ValueError",
    "add(x)": "TypeError",
    "[][x]": "IndexError",
    "open('no_such_day.csv')": "FileNotFoundError",
    "__import__('no_such_solver')": "ModuleNotFoundError",
    "json.loads('{')": "JSONDecodeError",
}

MAPS = [
    "parallelz.map({}, range(4), n=1, progress=False)",
    "parallelz.map({}, range(4), n=1, progress=False, context='threads')",
    "list(parallelz.imap({}, range(4), n=1, progress=False))",
    "list(parallelz.imap({}, range(4), n=2, progress=False, context='threads'))",
    "rc.load_balanced_view().map_sync({}, range(4))",
]

WRONG_CALLS = {
    "parallelz.map(abs, [1], n_jobs=2)": "Did you mean n?",
    "parallelz.imap(abs, [1], desc='fits')": "Did you mean label?",
    "parallelz.map(abs, [1], timeout=5)": "pass max_runtime",
    "parallelz.map(pow, [1, 2], 3)": "functools.partial",
    "parallelz.map([1, 2], abs)": "must be a function",
    "parallelz.map(abs, [1], cluster_options={'engins': 'mpi'})": "did you mean engines?",
    "parallelz.map(abs, (1 / x for x in [0]))": "division by zero",
    "rc[:].map_sync(abs, [1], k=2)": "functools.partial",
    "rc[:].push({'a': 1}, blok=True)": "'blok'",
    "rc.load_balanced_view().push({'a': 1})": "rc[:].push",
}

Run = Callable[[str], str]


def has_our_source(shown: str) -> bool:
    return re.search(rf"{Path(PACKAGE_DIR).name}[/\\]\S+\.py", shown) is not None


def end_of(shown: str) -> str:
    return "\n".join(shown.strip().splitlines()[-3:])


@pytest.fixture(scope="module")
def kernel(cluster: Client, cluster_profile_dir: Path) -> Iterator[Run]:
    """Return a function that runs a cell, and returns its output and its traceback."""
    manager, client = jupyter.start_new_kernel(startup_timeout=TIMEOUT_S)

    def run_cell(cell: str) -> str:
        contents = []
        client.execute_interactive(
            cell,
            output_hook=lambda message: contents.append(message["content"]),
            stop_on_error=False,
            timeout=TIMEOUT_S,
        )
        texts = ("\n".join(k.get("traceback") or [k.get("text", "")]) for k in contents)
        return re.sub(r"\x1b\[[\d;]*m", "", "".join(texts))

    try:
        connect = f"rc = parallelz.Client(profile_dir={str(cluster_profile_dir)!r})"
        assert "Traceback" not in run_cell(f"{SETUP}\n{connect}")
        yield run_cell
    finally:
        client.stop_channels()
        manager.shutdown_kernel()


@pytest.fixture
def run(kernel: Run) -> Iterator[Run]:
    """Like `kernel`, but stop the cluster that maps have kept, because the kernel lives on."""
    yield kernel
    kept = "parallelz.parallel_map.cluster.providers.kept_cluster"
    kernel(f"from {kept} import keeper; keeper.stop()")


@pytest.mark.parametrize("call", MAPS)
def test_a_mistake_in_a_task_ends_with_its_cause(run: Run, call: str) -> None:
    for mistake, cause in IN_TASKS.items():
        shown = run(call.format(f"fails_for_1(lambda x: {mistake})"))
        assert f"{cause}: " in end_of(shown), shown
        assert "Arguments of item 1: 1" in shown
        assert " had finished. Get " in shown or not call.startswith("parallelz.map")
        assert not has_our_source(shown), shown
        assert "tqdm" not in shown


def test_a_wrong_call_shows_only_its_line_and_the_advice(run: Run) -> None:
    for call, advice in WRONG_CALLS.items():
        shown = run(call)
        assert call in shown
        assert advice in end_of(shown), shown
        assert not has_our_source(shown), shown


@pytest.mark.parametrize("items", [["{"], ["{", "["]])
def test_the_advice_on_hidden_frames_works_as_it_is_typed(run: Run, items: list[str]) -> None:
    shown = run(f"rc.load_balanced_view().map_sync(json.loads, {items})")
    assert "raw_decode" not in shown
    assert "raw_decode" in run(re.findall(r"frames in \w+; (.+) shows them", shown)[0])


def test_showing_an_error_leaves_its_notes_as_they_are(run: Run) -> None:
    run(MAPS[1].format("fails_for_1(lambda x: x / 0)"))
    assert "It was item 1 of the map" in run("import sys; print(sys.last_value.__notes__)")


def output_of(tmp_path: Path, code: str) -> str:
    (script := tmp_path / "script.py").write_text(f"{SETUP}\n{code}\n")
    command = [sys.executable, str(script)]
    return subprocess.run(
        command, capture_output=True, text=True, timeout=TIMEOUT_S, check=False
    ).stderr


@pytest.mark.parametrize(
    ("code", "cause"),
    [
        *((k.format("fails_for_1(lambda x: x / 0)"), "ZeroDivisionError") for k in MAPS[:4]),
        ("parallelz.map(float, ['1', 'n/a'], context='threads')", "ValueError"),
        ("parallelz.map(abs, [1], n_jobs=2)", "Did you mean n?"),
        ("parallelz.map(max, iter([1, 2]), iter([1]), strict=True)", "is shorter"),
        ("[*parallelz.imap(max, iter([1, 2]), [1], strict=True)]", "is shorter"),
        (
            "[*parallelz.imap(max, [1], iter([1, 2]), strict=True, context='threads')]",
            "is longer",
        ),
        ("with parallelz.Cluster(n=1) as rc:\n    rc[:].map_sync(abs, [1], k=2)", "TypeError"),
    ],
)
def test_a_script_ends_with_the_cause(tmp_path: Path, code: str, cause: str) -> None:
    shown = output_of(tmp_path, code)
    assert cause in end_of(shown), shown
    assert "script.py" in shown
    assert not has_our_source(shown), shown


@pytest.mark.parametrize(
    "code",
    [
        "import parallelz.parallel_map.map_call as ours\n"
        "ours.check_sequences = None\n"
        "parallelz.map(abs, [1])",
        "import parallelz.items.partition as ours\n"
        "parallelz.map(lambda x: ours.columns(None), [1], context='threads')",
    ],
)
def test_a_fault_of_parallelz_keeps_its_frames(tmp_path: Path, code: str) -> None:
    shown = output_of(tmp_path, code)
    assert "TypeError" in shown
    assert has_our_source(shown)


def test_a_replaced_showtraceback_is_called_as_ipython_calls_it(run: Run) -> None:
    run("get_ipython().showtraceback = lambda running_compiled_code: print('in my way')")
    try:
        for cell in "{}['prise']", "parallelz.map(abs, [1], n_jobs=2)":
            assert run(cell) == "in my way\n"
    finally:
        run("del get_ipython().showtraceback")


def test_a_console_shows_errors_itself(tmp_path: Path) -> None:
    code = """
import code
console = code.InteractiveConsole(globals())
window = []
console.write = window.append
console.push("parallelz.map(abs, [1], n_jobs=2)")
console.push("parallelz.map(lambda x: 1 / x, [0], context='threads')")
raise SystemExit(f"in the window: {len(window)} errors")
"""
    shown = output_of(tmp_path, code)
    assert "in the window: 2 errors" in shown
    assert "Traceback" not in shown


def test_a_console_on_stderr_gets_short_errors(tmp_path: Path) -> None:
    """Python's own prompt is such a console, since 3.13."""
    code = """
import code
code.InteractiveConsole(globals()).push("parallelz.map(abs, [1], n_jobs=2)")
"""
    shown = output_of(tmp_path, code)
    assert "Did you mean n?" in shown
    assert not has_our_source(shown)
