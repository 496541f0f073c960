"""In a real browser, the pages name the item that has failed, and not only its chunk."""

from __future__ import annotations

import enum
import re
import unicodedata
from contextlib import suppress
from pathlib import Path
from urllib.parse import quote

import numpy as np
import psutil
import pytest
from helpers_browser import Page
from helpers_dashboard import running_dashboard
from helpers_gate import wait_at

import parallelz
from parallelz import Client, Cluster

pytestmark = pytest.mark.service

REMARK = "A chunk is queued as one task"


@pytest.fixture(scope="module")
def url(cluster: Client) -> str:
    return cluster.dashboard(0, browser=False).url


def open_failure(page: Page, url: str, error: str, link: str) -> None:
    """Follow a link of the group that has this error, on the page of failures."""
    page.go(f"{url}&page=failures")
    groups = "[...document.querySelectorAll('ol.failures li')]"
    found = f"{groups}.find(each => each.innerText.includes({error!r}))"
    page.wait_for(f"{found} && ({found}.querySelector({link!r}).click(), true)")


def listed(page: Page, url: str, error: str) -> list[dict[str, str]]:
    """Return the rows of a group of failures, by the titles of the columns."""
    open_failure(page, url, error, "a.all")
    page.wait_for("document.querySelector('main.group td') !== null")
    titles, *rows = page.run(
        "[...document.querySelectorAll('main tr')]"
        ".map(row => [...row.cells].map(cell => cell.textContent))"
    )
    return [dict(zip(titles, row, strict=True)) for row in rows]


def saved_report(page: Page, url: str, folder: Path) -> str:
    page.save_files_in(folder)
    page.go(f"{url}&page=stream")
    page.click(".menu summary")
    page.click(".menu button:nth-child(2)")
    wait_at(folder / "run.html")
    return (folder / "run.html").read_text("utf-8")


def test_the_cell_that_has_ended_a_chunk_is_named_and_all_cells_count(
    page: Page, rc: Client, url: str, tmp_path: Path
) -> None:
    def fit(rate: float, rep: int) -> int:
        if (rate, rep) == (0.3, 57):
            raise ValueError("the fit diverges")
        return rep

    grid = {"rate": [0.1, 0.2, 0.4, 0.3], "rep": range(100)}
    with parallelz.using(rc), pytest.raises(ValueError, match="diverges"):
        parallelz.sweep(fit, grid, chunksize=100)
    page.go(url)
    page.wait_for_text("357 of 400 done · 1 failed · 42 aborted")
    figures = page.run("document.querySelector('.figures').innerText")
    of_now = re.findall(r"(done|failed|aborted)\s+(\d+)", figures.lower())
    (row,) = listed(page, url, "the fit diverges")
    assert (row["Index in its map"], row["Arguments"]) == ("357", "{'rate': 0.3, 'rep': 57}")

    hint = "getComputedStyle(document.querySelector('.scroll'), '::after').content"
    assert page.run(hint) == "none"
    page.resize(360, 700)
    page.wait_for(f"{hint}.includes('more')")
    page.keep_picture("items-narrow")
    page.run("document.querySelector('.scroll').scrollLeft = 9999")
    page.wait_for(f"{hint} === 'none'")
    page.resize(1400, 900)

    page.click("td.id a")
    page.wait_for_text("Item 357 failed")
    page.keep_picture("items-ending")
    section = page.run("document.querySelector('section').innerText")
    assert "{'rate': 0.3, 'rep': 57}" in section
    assert section.rstrip().endswith("ValueError: the fit diverges")
    assert "300 to 399" in page.text()

    facts = re.findall(r"<b>(\d+)</b><span>(\w+)<", saved_report(page, url, tmp_path))
    assert [(name, number) for number, name in facts[-3:]] == of_now


def test_each_error_of_a_chunk_has_its_own_traceback(page: Page, rc: Client, url: str) -> None:
    def look_up(item: int) -> int:
        if item == 12:
            raise ValueError("no such star")
        return {item: item}[item + 1 if item == 13 else item]

    rc.load_balanced_view().map_sync(look_up, range(18), chunksize=6, return_exceptions=True)
    trace = "document.querySelector('section pre').textContent"
    open_failure(page, url, "KeyError", "h2 a")
    page.wait_for_text("Item 13 failed")
    page.keep_picture("items-second")
    assert page.run(trace).endswith("KeyError: 14")
    assert "in look_up" in page.run(trace)
    assert page.run("document.querySelector('.badge.failed').textContent") == "2 items failed"
    page.click("ul.items a")
    page.wait_for_text("Item 12 failed")
    assert page.run(trace).endswith("ValueError: no such star")


def test_the_values_of_failed_items_are_legible(page: Page, rc: Client, url: str) -> None:
    class Kind(enum.Enum):
        SMALL = 1
        LARGE = 2

    def long(path: str, rep: int) -> None:
        if rep == 3456:
            raise ValueError("in a long chunk")

    def wide(**cell: object) -> None:
        raise ValueError("with many axes")

    def of_array(x: float) -> None:
        if x == 2.5:
            raise ValueError("from an array")

    def with_data(kind: Kind, data: object, rep: int) -> None:
        if (kind.value, rep) == (2, 0):
            raise ValueError("with an enumeration")

    axes = {f"long_name_of_axis_{k}": ["a constant text"] for k in range(9)}
    with parallelz.using(rc):
        for function, grid, size in (
            (long, {"path": ["north"], "rep": range(9000)}, 9000),
            (wide, axes | {"rep": [7, 8]}, 1),
            (with_data, {"kind": Kind, "data": {"sky": np.zeros(10**5)}, "rep": range(3)}, 1),
        ):
            with pytest.warns(parallelz.ParallelzWarning, match="failed"):
                parallelz.sweep(function, grid, chunksize=size, return_exceptions=True)
        with pytest.raises(ValueError, match="from an array"):
            parallelz.map(of_array, np.arange(5) + 0.5, chunksize=5)
    large = rc.db_query({"payload_bytes": {"$gt": 2**16}}, keys=["name"])
    assert any(each["name"].endswith("long") for each in large)

    def arguments(error: str) -> list[str]:
        return [row["Arguments"] for row in listed(page, url, error)]

    assert arguments("in a long chunk") == ["{'path': 'north', 'rep': 3456}"]
    assert [each[-9:] for each in arguments("with many axes")] == ["'rep': 7}", "'rep': 8}"]
    page.keep_picture("items-wide")
    assert arguments("from an array") == ["2.5"]
    (row,) = listed(page, url, "with an enumeration")
    assert row["Cell"] == "kind='LARGE', data='sky'"
    assert row["Arguments"] == (
        "{'data': <a value that several items share>, 'kind': Kind.LARGE, 'rep': 0}"
    )


def test_search_finds_a_label_as_it_is_shown(page: Page, rc: Client, url: str) -> None:
    labels = {
        "first  night\nof May": "first night of may",
        unicodedata.normalize("NFD", "café (1)"): "CAFÉ (1)",
        "Zürich": unicodedata.normalize("NFD", "zürich"),
    }
    for label in labels:
        rc.load_balanced_view().with_flags(label=label).apply_sync(abs, 1)
    shown = "[...document.querySelectorAll('td.label')].map(each => each.textContent)"
    for label, typed in labels.items():
        page.go(f"{url}&page=search&text={quote(typed)}")
        page.wait_for(f"{shown}.join() === {label!r}")


def test_chunks_are_explained_only_while_some_are_unfinished(
    page: Page, rc: Client, url: str, tmp_path: Path
) -> None:
    lv = rc.load_balanced_view()
    lv.map_sync(abs, range(8), chunksize=4)
    page.go(url)
    for size, count in ((1, 11), (4, 44)):
        gate = tmp_path / f"gate-{size}"
        result = lv.map_async(wait_at, [gate] * count, chunksize=size)
        try:
            page.wait_for_text(f"0 of {count} done · 2 running")
            assert (REMARK in page.text()) == (size > 1)
        finally:
            gate.touch()
            result.get()


def test_tasks_of_a_killed_cluster_may_have_run(page: Page, tmp_path: Path) -> None:
    def observe(item: int) -> None:
        (tmp_path / f"started-{item}").touch()
        wait_at(tmp_path / "never")

    before = {*psutil.Process().children(recursive=True)}
    first = Cluster(n=1, profile_dir=tmp_path, cluster_id="")
    with first as rc:
        rc.load_balanced_view().map_async(observe, range(3), chunksize=1)
        wait_at(tmp_path / "started-0")
        assert len(rc.db_query({"status": "pending"}, keys=["status"])) == 3
        rc.close()
        own = {*psutil.Process().children(recursive=True)} - before
        own = {each for each in own if str(tmp_path) in " ".join(each.cmdline())}
        own |= {child for each in own for child in each.children(recursive=True)}
        for act in (
            psutil.Process.suspend,
            psutil.Process.kill,
        ):  # so that none reports another
            for each in own:
                with suppress(psutil.NoSuchProcess):
                    act(each)
    with Cluster(n=1, profile_dir=tmp_path, cluster_id="") as rc:
        lost = rc.db_query({"status": "lost"}, keys=["status"])
        assert len(lost) == 3
    with running_dashboard(f"--profile-dir={tmp_path}") as (_, url):
        url += "&run=1"
        page.go(f"{url}&page=failures")
        page.wait_for_text("They may have run")
        assert "Before they ran" not in page.text()
        page.keep_picture("items-lost")
        page.click("ol.failures h2 a")
        page.wait_for_text("It may have run")
        report = saved_report(page, url, tmp_path)
        assert "They may have run" in report
        assert "No task has run" not in report
        page.go("about:blank")
        page.wait_for("location.href === 'about:blank'")
