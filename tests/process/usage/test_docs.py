"""What the documentation shows is what happens: its sessions are run on a real cluster."""

from __future__ import annotations

import decimal
import doctest
import os
import re
import subprocess
import sys
import sysconfig
from pathlib import Path

import pytest

from parallelz import Client, Cluster

pytestmark = pytest.mark.process

ROOT = Path(__file__).parents[3]
OPTIONS = doctest.ELLIPSIS | doctest.NORMALIZE_WHITESPACE
SCRIPT_TIMEOUT_S = 120
README = (ROOT / "README.md").read_text("utf-8")


def _python_blocks(text: str) -> list[str]:
    """Return one text per block of Python, each at its lines of the page."""
    blocks: list[str] = []
    inside: list[str] | None = None
    for number, line in enumerate(text.splitlines(keepends=True)):
        if inside is None:
            if line.startswith("```python"):
                inside = ["\n"] * (number + 1)
        elif line.startswith("```"):
            blocks.append("".join(inside))
            inside = None
        else:
            inside.append(line)
    return blocks


def _sessions(page: Path) -> list[doctest.Example]:
    parser = doctest.DocTestParser()
    text = page.read_text("utf-8")
    return [each for block in _python_blocks(text) for each in parser.get_examples(block)]


PAGES = sorted(page for page in ROOT.glob("docs/**/*.md") if _sessions(page))


def _run(
    name: str, page: Path, examples: list[doctest.Example], names: dict[str, object]
) -> None:
    # As at a prompt: functions of `__main__` travel by value. These can be imported nowhere.
    names = {"__name__": "__main__", **names}
    test = doctest.DocTest(examples, names, name, str(page), 0, None)
    report: list[str] = []
    with decimal.localcontext():  # a page sets the precision, which later tests must not have
        outcome = doctest.DocTestRunner(optionflags=OPTIONS).run(test, out=report.append)
    assert outcome.attempted == len(examples) > 0
    assert outcome.failed == 0, "".join(report)


@pytest.mark.parametrize(
    "page", PAGES, ids=lambda page: page.relative_to(ROOT / "docs").with_suffix("").as_posix()
)
def test_sessions_of_the_page_give_what_it_shows(
    page: Path,
    rc: Client,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.chdir(tmp_path)  # for pages that write files
    assert rc.cluster is not None
    with rc.cluster.connect_client_sync() as own:  # later tests must not get its initializers
        names = {"rc": own, "dv": own[:], "lv": own.load_balanced_view()}
        _run(page.stem, page, _sessions(page), names)


def test_sessions_with_joblib_also_run_as_scripts(tmp_path: Path) -> None:
    blocks = [block for page in PAGES for block in _python_blocks(page.read_text("utf-8"))]
    scripts = [
        "".join(each.source for each in doctest.DocTestParser().get_examples(block))
        for block in blocks
        if 'backend="parallelz"' in block
    ]
    assert scripts
    with Cluster(n=1, profile_dir=tmp_path / "profile_default"):
        for script in scripts:
            _output_of(script, tmp_path)


def _environment(directory: Path) -> dict[str, str]:
    """Return an environment with this Python's commands, and the profiles of ``directory``."""
    return {
        **os.environ,
        "IPYTHONDIR": str(directory),
        "MPLBACKEND": "agg",
        "PATH": os.pathsep.join([sysconfig.get_path("scripts"), os.environ["PATH"]]),
        "PYTHONUNBUFFERED": "1",  # stdout and stderr keep their order, as in a terminal
    }


def _output_of(script: str, directory: Path) -> str:
    """Run a script in a new interpreter, with the profiles of ``directory``."""
    (directory / "script.py").write_text(script)
    run = subprocess.run(
        [sys.executable, "script.py"],
        cwd=directory,
        env=_environment(directory),
        capture_output=True,
        text=True,
        timeout=SCRIPT_TIMEOUT_S,
        check=False,
    )
    assert run.returncode == 0, run.stderr
    return run.stdout


def _assert_shows(shown: str, output: str) -> None:
    assert doctest.OutputChecker().check_output(shown, output, OPTIONS), output


def _blocks(text: str) -> list[tuple[str, str]]:
    """Return the language and the text of each fenced block."""
    return re.findall(r"^```(\w*)\n(.*?)^```", text, re.DOTALL | re.MULTILINE)


def _shell(command: str, directory: Path) -> subprocess.CompletedProcess[str]:
    return subprocess.run(
        ["sh", "-c", command],
        cwd=directory,
        env=_environment(directory),
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        timeout=SCRIPT_TIMEOUT_S,
        check=False,
    )


def _without_progress(output: str) -> str:
    """Drop the bars, and the early report of a failure, which only a slow map prints."""
    progress = r"^(\w+: +\d+%\|.*|.* The other tasks continue\.)\n"
    return re.sub(progress, "", output, flags=re.MULTILINE)


def _apply(diff: str, directory: Path) -> None:
    """Edit the one script that has the lines which ``diff`` removes."""
    lines = diff.splitlines(keepends=True)
    old, new = ("".join(each[1:] for each in lines if each[0] == sign) for sign in "-+")
    files = [*directory.glob("*.py"), *directory.glob("*.toml")]
    [script] = [each for each in files if old in each.read_text("utf-8")]
    script.write_text(script.read_text("utf-8").replace(old, new), "utf-8")


def _follow(tutorial: str, directory: Path) -> None:
    """Do as a reader does: save the named scripts, edit them, and type the commands."""
    output, command_count = "", 0
    for language, text in _blocks(tutorial):
        if named := re.match(r"# (\w+\.(?:py|toml))\n", text):
            (directory / named[1]).write_text(text, "utf-8")
        elif language == "diff":
            if offer := re.search(r"accept='\w+'", output):  # it differs between Pythons
                text = re.sub(r'accept="\w+"', offer[0], text)
            _apply(text, directory)
        elif language == "console":
            for step in re.split(r"^\$ ", text, flags=re.MULTILINE)[1:]:
                command, _, shown = step.partition("\n")
                run = _shell(command, directory)
                assert run.returncode == 0, run.stdout
                output = _without_progress(run.stdout)
                _assert_shows(re.sub(r"(?<=accept=')\w+", "...", shown), output)
                command_count += 1
    assert command_count > 0


def _page(name: str) -> str:
    return (ROOT / "docs" / f"{name}.md").read_text("utf-8")


HABITS = {
    section.partition("\n")[0]: section
    for section in _page("limits").split("\n## ")
    if "```diff" in section
}


def test_each_habit_in_the_table_has_a_program_and_its_repair() -> None:
    assert re.findall(r"^\| \[(.*?)\]\(#", _page("limits"), re.MULTILINE) == list(HABITS)


@pytest.mark.parametrize("habit", HABITS)
def test_a_habit_mends_a_program_that_goes_wrong(habit: str, tmp_path: Path) -> None:
    _follow(HABITS[habit], tmp_path)


def test_the_index_begins_with_the_examples_of_the_readme() -> None:
    first, install, _tests, *sweep = _blocks(README)[:5]
    assert _blocks(_page("index"))[:4] == [first, install, *sweep]


def test_the_first_example_gives_the_list_of_its_loop(tmp_path: Path) -> None:
    loop, parallel = _python_blocks(README)[0].strip().rsplit("\n", 1)
    script = f"{loop}\nbefore = totals\n{parallel}\n"
    assert _output_of(f"{script}print(totals == before)", tmp_path) == "True\n"


STUDY = """
import os, signal, time
import parallelz

signal.signal(signal.SIGINT, signal.default_int_handler)

def simulate(rate, rep):
    if (rate, rep) == (0.2, 162) and not os.path.exists(f"{rep}.seen"):
        open(f"{rep}.seen", "w").close()
        os.kill(os.getppid(), signal.SIGINT)  # the worker is a fork of the script
        time.sleep(60)
    return parallelz.rng().random()
"""


def test_the_sweep_of_the_readme_resumes_after_ctrl_c(tmp_path: Path) -> None:
    (_, sweep), (_, session) = _blocks(README)[3:5]
    same = "assert rows == parallelz.sweep(simulate, grid, seed=1)"
    (tmp_path / "study.py").write_text(f"{STUDY}{sweep}{same}")
    assert "KeyboardInterrupt" in _shell("python study.py", tmp_path).stdout
    resumed = _shell("python study.py", tmp_path)
    assert resumed.returncode == 0, resumed.stdout
    found = session.splitlines()[-1].replace("412", r"[1-9]\d{0,2}")  # their number varies
    assert re.match(found, resumed.stdout), resumed.stdout


def test_the_cluster_of_the_readme_prints_what_its_comment_says(tmp_path: Path) -> None:
    _, _, script, *_ = _python_blocks(README)
    assert _output_of(script, tmp_path) == script.rpartition("  # ")[2]


@pytest.mark.extended
def test_the_cells_of_the_first_steps_print_what_the_page_shows(tmp_path: Path) -> None:
    page = _page("first_steps")
    shown = "".join(text for language, text in _blocks(page) if language == "text")
    _assert_shows(shown, _output_of("".join(_python_blocks(page)), tmp_path))
    assert (tmp_path / "best.csv").read_text("utf-8").count("\n") == 4
    assert (tmp_path / "epidemics.png").stat().st_size > 10_000


@pytest.mark.extended
@pytest.mark.parametrize("name", ["sweeps", "pipeline"])
def test_a_reader_of_the_tutorial_sees_what_it_shows(name: str, tmp_path: Path) -> None:
    _follow(_page(name), tmp_path)


@pytest.mark.parametrize("library", ["scipy", "emcee", "optuna"])
def test_the_recipe_for_an_optimiser_prints_what_it_shows(library: str, tmp_path: Path) -> None:
    pytest.importorskip(library)
    parts = re.split(r"^## (?=scipy|emcee|Optuna)", _page("optimisers"), flags=re.MULTILINE)
    [recipe] = [each for each in parts if each.lower().startswith(library)]
    _follow(recipe, tmp_path)


@pytest.mark.extended
def test_a_reader_of_the_cluster_tutorial_sees_what_it_shows(tmp_path: Path) -> None:
    on_this_computer, _ = _page("cluster").split("## The same on Slurm")
    try:
        _follow(on_this_computer, tmp_path)
    except BaseException:
        _shell("ipclusterz stop", tmp_path)
        raise
