"""The pages of batch systems show what is asked for, as it is."""

from __future__ import annotations

import re
from pathlib import Path

import pytest

from parallelz.engine.options import EngineOptions
from parallelz.launch.batch.job import job_script
from parallelz.launch.kubernetes.manifests import TEMPLATE
from parallelz.launch.launcher import LaunchContext, engine_launcher, to_options

PAGES = Path(__file__).parents[2] / "docs"
PROFILE = Path("/home/ada/.ipython/profile_default")
ENGINES_COUNT = 16  # of each of the two jobs
HEADINGS = {
    "slurm": "Slurm",
    "pbs": "PBS",
    "sge": "Grid Engine",
    "lsf": "LSF",
    "htcondor": "HTCondor",
}


@pytest.mark.parametrize("name", HEADINGS)
@pytest.mark.posix(reason="it writes scripts of batch systems")
def test_a_section_shows_the_head_of_the_script_that_the_example_makes(name: str) -> None:
    page = (PAGES / "batch.md").read_text("utf-8").partition("\n## The systems\n")[2]
    shown = page.partition(f"### {HEADINGS[name]}\n\n```\n")[2].partition("```")[0]
    found = re.search(r"^options = (\{.*?\})$", page, re.DOTALL | re.MULTILINE)
    assert shown
    assert found is not None
    launcher = engine_launcher(name)
    script = job_script(
        launcher.system,  # type: ignore[attr-defined]
        to_options(launcher.Options, eval(found[1]), name),  # type: ignore[attr-defined]
        EngineOptions(),
        ENGINES_COUNT,
        PROFILE / "log" / "engines-1" / "job-1.log",
        place=LaunchContext(PROFILE, "", None),
        set_id="1",
    )
    head = [line for line in script.splitlines() if line in shown.splitlines()]
    assert head == shown.splitlines()


def test_the_page_of_kubernetes_shows_the_manifest() -> None:
    assert f"```yaml\n{TEMPLATE}```\n" in (PAGES / "hosts.md").read_text("utf-8")
