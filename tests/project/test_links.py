"""Links and messages lead to pages that exist, and every page can be found."""

from __future__ import annotations

import re
from pathlib import Path

ROOT = Path(__file__).parents[2]
PAGES = sorted(ROOT.glob("docs/*.md"))


def _anchors(page: Path) -> set[str]:
    headings = re.findall(r"^#+ (.*)$", page.read_text("utf-8"), re.MULTILINE)
    return {re.sub(r"[^\w -]", "", each.lower()).replace(" ", "-") for each in headings}


def _exists(directory: Path, link: str) -> bool:
    name, _, anchor = link.partition("#")
    target = directory / name
    return target.exists() and (not anchor or anchor in _anchors(target))


def test_the_source_and_the_examples_name_only_pages_that_exist() -> None:
    sources = ["src/**/*.py", "examples/*.py", "examples/*.ipynb"]
    named = {
        link
        for pattern in sources
        for source in ROOT.glob(pattern)
        for link in re.findall(r"docs/[\w/]+\.md(?:#[\w-]+)?", source.read_text("utf-8"))
    }
    assert named
    assert {link for link in named if not _exists(ROOT, link)} == set()


def test_links_outside_the_manual_lead_somewhere() -> None:
    broken = [
        (page.name, link)
        for page in [*ROOT.glob("*.md"), *ROOT.glob("[a-z]*/README.md")]
        for link in re.findall(r"\]\((\w[^:)]*|\.[^:)]*)\)", page.read_text("utf-8"))
        if not _exists(page.parent, link)
    ]
    assert broken == []


def test_links_of_the_manual_lead_somewhere() -> None:
    broken = [
        (page.name, link)
        for page in PAGES
        for link in re.findall(
            r"\]\(([\w./]+\.md(?:#[\w-]+)?|#[\w-]+)\)", page.read_text("utf-8")
        )
        if not _exists(page.parent, page.name + link if link.startswith("#") else link)
    ]
    assert broken == []


def test_the_readme_lists_every_page() -> None:
    readme = (ROOT / "README.md").read_text("utf-8")
    unlisted = {page.stem for page in PAGES if f"(docs/{page.name})" not in readme}
    including_other_files = {"architecture", "benchmarks", "changelog", "contributing"}
    assert unlisted == {"index", *including_other_files}


def test_the_table_of_contents_lists_every_page() -> None:
    index = (ROOT / "docs" / "index.md").read_text("utf-8")
    listed = "".join(re.findall(r":hidden:\n(.*?)```", index, re.DOTALL)).split()
    assert sorted([*listed, "index"]) == sorted(["api/index", *(page.stem for page in PAGES)])
