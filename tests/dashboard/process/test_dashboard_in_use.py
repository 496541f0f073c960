"""Pages that stay open in a real browser while the cluster, the window and the user change."""

from __future__ import annotations

import json
import signal
import time
from collections.abc import Iterator
from pathlib import Path

import pytest
from helpers_browser import Page
from helpers_dashboard import running_dashboard
from helpers_gate import wait_at

from parallelz import Client, Cluster

pytestmark = pytest.mark.service

WIDTHS = (390, 460, 560, 640, 910, 1100, 1400)
LABEL = "reduce_the_spectra_of_the_northern_field_in_night_"
CHOSEN = "document.querySelector('#runs').selectedOptions[0]?.text"
# The elements whose content sticks out of them or of the window, unless they scroll or clip it.
STICKING_OUT = """[...document.querySelectorAll('html, header, main, main *')].filter(each =>
    each.checkVisibility() && !each.closest('.scroll, .canvas, .chart') && each.clientWidth
    && getComputedStyle(each).overflowX === 'visible' && !each.matches('.menu')
    && each.scrollWidth > each.clientWidth + 1
).map(each => each.outerHTML.slice(0, 80))"""
IN_VIEW = """((box) => box.width > 0 && box.left >= 0 && box.right <= innerWidth)(
    document.querySelector('.menu > div').getBoundingClientRect())"""


@pytest.fixture(scope="module")
def url(cluster: Client) -> str:
    return cluster.dashboard(0, browser=False).url


@pytest.fixture
def gate(rc: Client, tmp_path: Path) -> Iterator[Path]:
    yield tmp_path / "gate"
    (tmp_path / "gate").touch()
    rc.wait()


def fail(rc: Client, message: str) -> None:
    def check() -> None:
        raise ValueError(message)

    assert rc.load_balanced_view().apply_async(check).exception() is not None


def search(page: Page, text: str) -> None:
    page.wait_for("document.querySelector('main.search input') !== null")
    page.run(f"document.querySelector('main input').value = {json.dumps(text)}")
    page.click("main form button")


def set_hidden(page: Page, is_hidden: bool) -> None:
    """Fake a change of tabs, because a browser without a window shows all of them."""
    value = f"{{ value: {json.dumps(is_hidden)}, configurable: true }}"
    page.run(f"void Object.defineProperty(document, 'hidden', {value})")
    page.run("document.dispatchEvent(new Event('visibilitychange'))")


def test_a_link_keeps_the_focus_while_its_page_updates(
    page: Page, rc: Client, url: str
) -> None:
    fail(rc, "tile 1 is dark")
    for name, selector, news in (
        ("overview", ".figures a.failed", "Number(link.text) > Number(before)"),
        ("failures", "a.all[href]", "link.text !== before"),
    ):
        page.go(f"{url}&page={name}")
        page.wait_for(f"window.link = document.querySelector('{selector}'), link !== null")
        page.run("link.focus(), window.before = link.text")
        fail(rc, "tile 2 is dark")
        page.wait_for(news)
        assert page.run("document.activeElement === link")


def test_pages_follow_a_restart_and_say_when_they_are_old(page: Page, tmp_path: Path) -> None:
    first = Cluster(n=1, profile_dir=tmp_path, cluster_id="")
    with first as rc:
        fail(rc, "the mirror is wet")
        with running_dashboard(f"--profile-dir={tmp_path}") as (process, url):
            page.go(url)
            page.wait_for_text("the mirror is wet")
            set_hidden(page, True)
            first.stop_cluster_sync()
            with Cluster(n=1, profile_dir=tmp_path, cluster_id="") as second:
                fail(second, "the dome is shut")
                set_hidden(page, False)
                page.wait_for_text("the dome is shut")
                assert "mirror" not in page.text()
                check_choice_of_runs(page)
            page.wait_for(f"{CHOSEN}.endsWith('(the latest)')")
            page.click("nav a[href$=overview]")
            page.wait_for_text("Nothing is running")
            assert page.text().count("has ended") == 1
            assert "SIGTERM" not in page.text()

            page.click("nav a[href$=search]")
            search(page, "mirror")
            page.wait_for_text("the mirror is wet")
            process.kill()
            process.wait()
            page.wait_for_text("The dashboard does not answer")
            assert page.run("getComputedStyle(document.querySelector('main')).opacity") == "0.5"
            page.keep_picture("old")
            search(page, "dome")
            assert "mirror" not in page.text()
            page.click("nav a[href$=logs]")
            page.wait_for("document.title.startsWith('Logs')")
            assert "does not answer" in page.text()
            assert "no logs" not in page.text()
    page.go("about:blank")
    assert all("Failed to load resource" in problem for problem in page.problems())


def check_choice_of_runs(page: Page) -> None:
    """Check that the earlier of two runs stays chosen, and named, until the user opens Now."""
    page.click("nav a[href$=stream]")
    page.wait_for(f"{CHOSEN}?.endsWith('(now)')")
    page.run(
        "(runs => { runs.selectedIndex = 1; runs.dispatchEvent(new Event('change')) })"
        "(document.querySelector('#runs'))"
    )
    page.click("nav a[href*=run][href$=failures]")
    page.wait_for_text("the mirror is wet")
    assert not page.run(CHOSEN).endswith(")")
    page.click("nav a[href$=overview]")
    page.wait_for_text("Engines busy")
    page.click("nav a[href$=failures]")
    page.wait_for("document.querySelector('main.failures')?.innerText.includes('the dome')")
    assert page.run(CHOSEN).endswith("(now)")


def test_a_dashboard_that_hangs_is_noticed(
    page: Page, rc: Client, cluster_profile_dir: Path
) -> None:
    faster = "{ const real = setTimeout; setTimeout = (call, ms) => real(call, ms / 10); }"
    page.ask("Page.addScriptToEvaluateOnNewDocument", source=faster)
    with running_dashboard(f"--profile-dir={cluster_profile_dir}") as (process, url):
        page.go(url)
        page.wait_for_text("Engines busy")
        process.send_signal(signal.SIGSTOP)
        try:
            page.wait_for_text("The dashboard does not answer")
        finally:
            process.send_signal(signal.SIGCONT)
        page.wait_for("document.querySelector('#trouble').hidden")
        page.go("about:blank")
        page.wait_for("location.href === 'about:blank'")


def test_pages_fit_windows_of_all_widths(page: Page, rc: Client, url: str, gate: Path) -> None:
    def subtract_the_sky_background(item: int) -> None:
        if item > 1190:
            wait_at(gate)
        elif item % 9 == 0:
            raise ValueError(f"/data/{LABEL * 3}/{item}.fits is empty")

    lv = rc.load_balanced_view()
    result = lv.map_async(
        subtract_the_sky_background, range(1200), label=f"{LABEL}1", return_exceptions=True
    )
    for name, text in (
        ("overview", "2 running"),
        ("failures", ".fits is empty"),
        (f"task&id={result.msg_ids[0]}", "Story"),
        (f"search&text={LABEL}", "Older ones"),
        ("logs", "started the recorder"),
        ("stream", "2 running"),
    ):
        page.go(f"{url}&page={name}")
        kind = name.partition("&")[0]
        page.wait_for(f"document.querySelector('main.{kind}')?.innerText.includes({text!r})")
        page.run("document.querySelector('.menu summary')?.click()")
        for width in WIDTHS:
            page.resize(width, 900)
            page.run(
                "new Promise(go => requestAnimationFrame(() => requestAnimationFrame(go)))"
            )
            page.keep_picture(f"{kind}-{width}")
            assert page.run(STICKING_OUT) == [], (name, width)
            assert name != "stream" or page.run(IN_VIEW), width
            cut = "[...document.querySelectorAll('.progress b, td.label')]"
            assert not page.run(f"{cut}.some(each => each.scrollWidth > each.clientWidth)")
    page.click_at(900, 15)
    assert not page.run("document.querySelector('.menu').open")
    gate.touch()
    assert len(result.get()) == 1200


def test_the_view_of_the_stream_survives_a_visit_to_a_task(
    page: Page, rc: Client, url: str
) -> None:
    rc.load_balanced_view().map_sync(time.sleep, [0.01] * 4)
    page.go(f"{url}&page=stream")
    page.wait_for_text("sleep")
    page.run("document.querySelector('canvas.plot').focus()")
    page.press("p")
    page.press("ArrowUp")
    page.press("Enter")
    page.wait_for_text("Size of arguments")
    task = page.run("location.hash")
    page.run("history.back()")
    page.wait_for("document.activeElement.matches('canvas.plot')")
    page.wait_for("document.querySelector('[value=all][aria-pressed=false]') !== null")
    page.press("Enter")
    page.wait_for(f"location.hash === {task!r}")


def test_a_running_task_is_found_and_shows_its_output_so_far(
    page: Page, rc: Client, url: str, gate: Path
) -> None:
    more = gate.with_name("more")

    def integrate() -> int:
        print("\x1b[32mstep one\x1b[0m")
        wait_at(more)
        print("step two")
        wait_at(gate)
        return 7

    lv = rc.load_balanced_view()
    first = lv.apply_async(integrate)
    second = lv.apply_async(divmod, first, 2)
    (first_id,), (second_id,) = first.msg_ids, second.msg_ids
    page.go(f"{url}&page=search")
    search(page, f"{first_id} ")
    page.click(f"td a[href$='{first_id}']")
    output = "document.querySelector('pre.output')"
    page.wait_for(f"{output}?.textContent === 'step one\\n'")
    running_s = time.monotonic()
    assert page.run("document.querySelector('.badge').textContent") == "running"
    page.run(f"getSelection().setBaseAndExtent({output}.firstChild, 5, {output}.firstChild, 8)")
    more.touch()
    page.wait_for(f"{output}.textContent === 'step one\\nstep two\\n'")
    assert page.run("String(getSelection())") == "one"
    page.keep_picture("task-output")

    before_s = time.monotonic() - running_s
    gate.touch()
    assert second.get() == (3, 1)
    page.go(f"{url}&page=task&id={second_id}")
    page.wait_for_text(f"<result of {first_id}>")
    assert page.run("document.querySelector('.arguments a').hash").endswith(first_id)
    story = page.run("[...document.querySelectorAll('tr')].map(row => row.innerText)")
    assert story[0].endswith("submitted")
    number, unit, state = story[-1].split()[:3]
    assert (unit, state) == ("s", "done")
    assert float(number) > before_s - 0.05  # it is rounded
    page.keep_picture("task-input")


def test_the_failed_items_of_chunks_are_on_all_pages(page: Page, rc: Client, url: str) -> None:
    def calibrate(frame: int) -> int:
        if frame % 10 == 7:
            raise ValueError(f"frame {frame} is saturated")
        return frame

    lv = rc.load_balanced_view()
    lv.map_sync(calibrate, range(200), chunksize=20, return_exceptions=True)
    page.go(url)
    page.wait_for_text("180 of 200 done · 20 failed")
    page.wait_for("/20\\s+ValueError in \\S*calibrate/.test(document.body.innerText)")
    page.keep_picture("chunks-now")
    page.click("nav a[href$=failures]")
    page.wait_for_text("List all 20 items")
    page.keep_picture("chunks-failures")
    page.run(
        "[...document.querySelectorAll('a.all')].find(a => /20 items/.test(a.text)).click()"
    )
    page.wait_for_text("20 items of")
    cells = "[...document.querySelectorAll('td:first-child')].map(td => +td.textContent)"
    assert page.run(cells) == list(range(7, 200, 10))
    page.keep_picture("chunks-group")
    page.go(f"{url}&page=search&text=frame 57 is")
    page.wait_for_text("2 items failed")
    page.keep_picture("chunks-search")
    page.click("td.name a")
    page.wait_for_text("Item 57: ValueError: frame 57 is saturated")
    assert "40 to 59" in page.text()
    assert "46, <ValueError: frame 47 is saturated>, 48" in page.text()
    page.keep_picture("chunks-task")


def test_a_search_is_as_it_was_after_a_visit_to_a_task(
    page: Page, rc: Client, url: str
) -> None:
    rc.load_balanced_view().map_sync(oct, range(450))
    rows = "document.querySelectorAll('main.search tbody tr').length"
    page.go(f"{url}&page=search&text=oct")
    page.wait_for(f"{rows} === 200")
    page.click("main > div > button")
    page.wait_for(f"{rows} === 400")
    page.run("scrollTo(0, 6000)")
    page.click("tr:nth-child(250) a")
    page.wait_for_text("Size of arguments")
    page.run("history.back()")
    page.wait_for(f"{rows} === 400 && scrollY === 6000")


def test_a_task_keeps_its_output_when_its_cluster_stops(page: Page, tmp_path: Path) -> None:
    def observe() -> None:
        print(*(f"line {number}" for number in range(100)), sep="\n")
        wait_at(tmp_path / "never")

    cluster = Cluster(n=1, profile_dir=tmp_path, cluster_id="")
    with cluster as rc, running_dashboard(f"--profile-dir={tmp_path}") as (_, url):
        lv = rc.load_balanced_view()
        first = lv.apply_async(observe)
        lv.apply_async(abs, first)
        page.go(url)
        page.click(f".counted.waiting a[href$='{first.msg_ids[0]}']")
        page.wait_for_text("line 99")
        rc.close()
        cluster.stop_cluster_sync()
        page.wait_for("!document.querySelector('.text[role=status]')?.textContent")
        assert "line 99" in page.text()
        page.keep_picture("stopped")
        address = page.run("location.href")
        page.go("about:blank")
        page.wait_for("location.href === 'about:blank'")
        page.go(address)
        page.wait_for_text("line 99")
        page.go("about:blank")
        page.wait_for("location.href === 'about:blank'")
    assert all("Failed to load resource" in problem for problem in page.problems())
