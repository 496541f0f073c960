"""What the documentation shows is what happens: its sessions are run on a real cluster."""

from __future__ import annotations

import decimal
import doctest
import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

from parallelz import Client, Cluster

pytestmark = pytest.mark.process

ROOT = Path(__file__).parents[3]
OPTIONS = doctest.ELLIPSIS | doctest.NORMALIZE_WHITESPACE
SCRIPT_TIMEOUT_S = 120
TUTORIAL = (ROOT / "docs" / "first_steps.md").read_text("utf-8")
OVERNIGHT = "## Let it run overnight"  # notebook cells above, scripts below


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


def _output_of(script: str, directory: Path) -> str:
    """Run a script in a new interpreter, with the profiles of ``directory``."""
    (directory / "script.py").write_text(script)
    run = subprocess.run(
        [sys.executable, "script.py"],
        cwd=directory,
        env={**os.environ, "IPYTHONDIR": str(directory), "MPLBACKEND": "agg"},
        capture_output=True,
        text=True,
        timeout=SCRIPT_TIMEOUT_S,
        check=False,
    )
    assert run.returncode == 0, run.stderr
    return run.stdout


def _assert_page_shows(page: str, output: str) -> None:
    shown = "".join(re.findall(r"^```text\n(.*?)^```", page, re.DOTALL | re.MULTILINE))
    assert shown
    assert doctest.OutputChecker().check_output(shown, output, OPTIONS), output


STARS = """
stars = [*range(412), "Vega", *range(87)]
def fit(star):
    if star == "Vega" and is_dark:
        raise ValueError("no light curve")
    return repr(star)
"""


def test_the_first_example_gives_the_list_of_its_loop(tmp_path: Path) -> None:
    example, *_ = _python_blocks((ROOT / "README.md").read_text("utf-8"))
    assert example.strip() in (ROOT / "docs" / "index.md").read_text("utf-8")
    loop, parallel = example.strip().rsplit("\n", 1)
    script = f"is_dark = False{STARS}{loop}\nbefore = fits\n{parallel}\nprint(fits == before)"
    assert _output_of(script, tmp_path) == "True\n"


def test_the_first_example_fails_as_the_readme_shows(tmp_path: Path) -> None:
    page = (ROOT / "README.md").read_text("utf-8")
    shown = page.partition("```text\n")[2].partition("```")[0]
    assert shown in (ROOT / "docs" / "index.md").read_text("utf-8")
    parallel = _python_blocks(page)[0].strip().rpartition("\n")[2]
    (tmp_path / "stars.py").write_text(f"import parallelz\nis_dark = True{STARS}{parallel}")
    run = subprocess.run(
        [sys.executable, "stars.py"], cwd=tmp_path, capture_output=True, text=True, check=False
    )
    _, _, error = shown.partition("\n")  # only a terminal shows the bar
    error = re.sub(r"\d+ results", "... results", error)  # their number varies
    assert doctest.OutputChecker().check_output(error, run.stderr, OPTIONS), run.stderr


def test_the_second_example_prints_what_its_comment_says(tmp_path: Path) -> None:
    _, script, *_ = _python_blocks((ROOT / "README.md").read_text("utf-8"))
    assert _output_of(script, tmp_path) == script.rpartition("  # ")[2]


@pytest.mark.extended
def test_the_cells_of_the_tutorial_print_what_the_page_shows(tmp_path: Path) -> None:
    cells = TUTORIAL.partition(OVERNIGHT)[0]
    _assert_page_shows(cells, _output_of("".join(_python_blocks(cells)), tmp_path))
    assert (tmp_path / "best.csv").read_text("utf-8").count("\n") == 4
    assert (tmp_path / "epidemics.png").stat().st_size > 10_000


def test_each_script_of_the_tutorial_runs_by_itself(tmp_path: Path) -> None:
    scripts = TUTORIAL.partition(OVERNIGHT)[2]
    with Cluster(n=1, profile_dir=tmp_path / "profile_default"):
        outputs = [_output_of(script, tmp_path) for script in _python_blocks(scripts)]
    _assert_page_shows(scripts, "".join(outputs))
