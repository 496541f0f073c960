"""The pages of the dashboard in a real browser.

Set PARALLELZ_PICTURES to a directory to look at what the tests see.
"""

from __future__ import annotations

import json
import os
import signal
import time
from collections.abc import Iterator
from pathlib import Path

import msgspec
import pytest
from helpers_browser import TIMEOUT_S, Page
from helpers_dashboard import running_dashboard
from helpers_history import write_history
from helpers_idle_engines import idle_engines

from parallelz import Client, Cluster
from parallelz.protocol.answers import HostLoad

pytestmark = pytest.mark.service


@pytest.fixture(scope="module")
def past(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    """Return the address of a dashboard with 100,000 tasks of 200 engines."""
    directory = tmp_path_factory.mktemp("past")
    write_history(directory, task_count=100_000, engine_count=200)
    with running_dashboard(f"--profile-dir={directory}") as (_, url):
        yield url


@pytest.fixture(scope="module")
def live() -> Iterator[tuple[Client, str]]:
    """Return a client of a cluster, and the address of its dashboard."""
    with Cluster(n=2, cluster_id="pages") as rc:
        yield rc, rc.dashboard(0, browser=False).url


def zoom_in(page: Page) -> int:
    """Show less time in the task stream; return how many tasks are visible then."""
    page.run("document.querySelector('canvas.plot').focus()")
    for _ in range(20):
        page.press("ArrowUp")
    # The page counts whenever the keys pause, so the present text may be from halfway.
    page.run("document.querySelector('output').textContent = ''")
    text = page.wait_for("document.querySelector('output').textContent")
    return int(text.split()[0].replace(",", ""))


def test_a_hundred_thousand_tasks_of_two_hundred_engines(page: Page, past: str) -> None:
    page.go(f"{past}&page=stream")
    page.wait_for("document.querySelectorAll('tbody tr').length === 3")
    assert "100,000 tasks" in page.text()
    assert "<script>alert(1)</script>" in page.text()  # the name of a function
    page.keep_picture("stream")
    assert 0 < zoom_in(page) < 100_000
    page.press("n")
    page.wait_for("document.querySelector('.pointed').textContent.includes('ran')")
    page.keep_picture("stream-zoomed")
    page.press("Enter")
    page.wait_for("location.hash.includes('page=task')")
    page.wait_for_text("ran: ")


def test_a_run_and_what_is_visible_of_it_can_be_saved(
    page: Page, past: str, tmp_path: Path
) -> None:
    def saved(name: str, entry: str) -> str:
        page.click(".menu summary")
        page.keep_picture("save")
        page.run(f"[...document.querySelectorAll('.menu button')].find({entry}).click()")
        page.wait_for("!document.querySelector('.menu').open")
        give_up_s = time.monotonic() + TIMEOUT_S
        while not (tmp_path / name).exists():  # the browser renames it when it is complete
            assert time.monotonic() < give_up_s
            time.sleep(0.05)
        text = (tmp_path / name).read_text()
        (tmp_path / name).unlink()
        return text

    def count(trace: str) -> int:
        return sum(event["ph"] == "X" for event in json.loads(trace)["traceEvents"])

    page.save_files_in(tmp_path)
    page.go(f"{past}&page=stream")
    page.wait_for_text("100,000 tasks")
    assert count(saved("run.json", "b => /whole.*trace/.test(b.textContent)")) == 100_000
    visible = zoom_in(page)
    assert visible < 100_000
    assert count(saved("run.json", "b => /visible.*trace/.test(b.textContent)")) == visible
    report = saved("run.html", "b => /visible.*report/.test(b.textContent)")
    assert f"<b>{visible:,}</b><span>tasks ran" in report
    busy = page.run("/busy (\\d+) %/.exec(document.querySelector('output').textContent)[1]")
    assert f"<b>{busy}%</b><span>of their time busy" in report


def test_failures_lead_to_their_tasks(page: Page, past: str) -> None:
    page.go(f"{past}&page=failures")
    page.wait_for("document.querySelectorAll('ol.failures li').length")
    page.keep_picture("failures")
    page.click("ol.failures h2 a")
    page.wait_for_text("the traceback")
    page.keep_picture("task-failed")


def test_what_happens_now_is_seen_and_explained(page: Page, live: tuple[Client, str]) -> None:
    rc, url = live
    lv = rc.load_balanced_view()
    lv.map_sync(abs, range(10))
    waiting = lv.map_async(lambda s: time.sleep(s), [600] * 6)  # until they are cancelled
    page.go(url)
    page.wait_for_text("2 of 2")
    page.wait_for_text("engines are busy")
    page.click(".bar button")
    page.wait_for("document.querySelector('iframe').srcdoc.includes('lambda')")
    page.keep_picture("now-profile")
    # The engines only sleep, so a box needs another width for the zoom to show.
    box = "document.querySelector('iframe').contentDocument.querySelector('[data-x]')"
    page.wait_for(f"{box} !== null")
    page.wait_for(f"{box}.style.width = '10%', {box}.click(), {box}.style.width === '100%'")
    page.click("td.name a")
    page.wait_for_text("has been running on engine")
    page.keep_picture("task-running")
    rc.cancel(waiting)
    page.wait_for_text("aborted")


def test_the_first_page_shows_how_far_a_run_is(page: Page, tmp_path: Path) -> None:
    def fit(item: int) -> None:
        if item == 11:
            os.kill(os.getpid(), signal.SIGKILL)
        time.sleep(0.02 if item < 30 else 600)  # until it is cancelled
        if item % 4 == 1:
            raise ValueError(f"tile {item} is empty")

    def has_red(selector: str) -> str:
        return f"""(canvas => new Uint32Array(canvas.getContext('2d').getImageData(
            0, 0, canvas.width, canvas.height).data.buffer).includes(0xff3c45e0)
        )(document.querySelector('{selector}'))"""

    # With hwm=1, items start in their order, and none is placed behind one that never ends.
    with Cluster(n=2, profile_dir=tmp_path / "profile", hwm=1) as rc:
        url = rc.dashboard(0, browser=False).url
        lv = rc.load_balanced_view()
        lv.map_sync(abs, range(50))
        night = lv.map_async(fit, range(40), label="night")
        later = lv.map_async(fit, range(30, 35), label="dawn")
        page.go(url)
        page.wait_for_text("21 of 40 done · 9 failed · 2 running")
        page.wait_for_text("21 of 45 done · 9 failed · 2 running")  # of the function
        for text in ("0 of 5 done", "50 of 50 done", "fit 'dawn'", "parallelz · profile"):
            assert text in page.text()
        counts = "[...document.querySelectorAll('.counted.failures li > span')]"
        page.wait_for(f"{counts}.map(count => count.textContent).join() === '8,1'")
        page.wait_for(has_red(".recent .plot"))
        page.wait_for("[...document.querySelectorAll('.strip output')].every(o => o.value)")
        bottom = page.run("document.querySelector('.engines').getBoundingClientRect().bottom")
        assert 750 < bottom <= 900
        assert page.run("document.documentElement.scrollWidth") <= 1400
        page.keep_picture("now")
        ground = "document.querySelector('.strip canvas').getContext('2d')"
        ground += ".getImageData(60, 0, 1, 50).data.filter((_, n) => n % 4 === 0).sort()[25]"
        assert page.run(ground) > 128
        page.use_dark()
        page.wait_for(f"{ground} < 128")
        page.wait_for(has_red(".recent .plot"))
        page.keep_picture("now-dark")

        rc.report(tmp_path / "run.html")
        report = (tmp_path / "run.html").read_text()
        assert "<b>9</b><span>failed" in report
        assert "<b>80</b><span>tasks ran" in report  # with the one that killed its engine
        assert report.count("is empty") == report.count("SIGKILL") == 1

        page.click(".counted.failures a")
        page.wait_for_text("8 tasks of fit failed with ValueError")
        cells = "[...document.querySelectorAll('td:first-child')].map(td => +td.textContent)"
        assert page.run(cells) == list(range(1, 30, 4))
        page.keep_picture("group")
        page.click("td.id a")
        page.wait_for_text("Index in its map")
        page.wait_for_text("running on engine")
        page.keep_picture("task-of-map")
        rc.cancel([night, later])
        assert night.exception() is not None


def test_progress_does_not_wait_for_the_history(page: Page, live: tuple[Client, str]) -> None:
    rc, url = live
    hold_stream = """{
        const original = fetch;
        fetch = (url, options) => url.startsWith('api/stream')
            ? new Promise(() => window.isHeld = true) : original(url, options);
    }"""
    page.ask("Page.enable")
    page.ask("Page.addScriptToEvaluateOnNewDocument", source=hold_stream)
    page.go(url)
    page.wait_for("window.isHeld")
    rc.load_balanced_view().map_sync(hex, range(17))
    page.wait_for_text("17 of 17 done")


def test_data_on_other_hosts_is_listed(page: Page, live: tuple[Client, str]) -> None:
    page.go(live[1])
    page.wait_for_text("Engines busy")
    assert page.run("document.querySelector('.hosts').hidden")
    load = msgspec.json.encode(
        HostLoad("n7", 3, 120_000_000, 0, 0, 0, 40_000_000, 0, 0)
    ).decode()
    page.run(
        "{ const real = window.fetch; window.fetch = async (...args) => {"
        " const answer = await real(...args);"
        " if (!String(args[0]).includes('overview')) return answer;"
        f" return Response.json({{ ...(await answer.json()), hosts: [{load}] }}); }}; 0 }}"
    )
    page.wait_for_text("Data on hosts")
    page.wait_for(
        "/n7.*3.*120 MB.*40/.test(document.querySelector('.hosts tbody').textContent)"
    )


def test_a_thousand_engines(page: Page, tmp_path: Path) -> None:
    with (
        Cluster(n=1, profile_dir=tmp_path / "profile") as rc,
        idle_engines(tmp_path / "profile", 999),
    ):
        rc.wait_for_engines(1000, TIMEOUT_S)
        page.go(rc.dashboard(0, browser=False).url)
        page.wait_for_text("0 of 1,000")
        assert page.run("document.querySelectorAll('tbody tr').length") == 1000
        page.wait_for("document.querySelector('.recent .plot').clientHeight > 150")
        assert page.run("document.querySelector('.engines').offsetTop") < 800
        page.keep_picture("now-thousand")


def test_texts_of_users_stay_texts(page: Page, live: tuple[Client, str]) -> None:
    rc, url = live
    attack = "<img src=x onerror=\"document.title='taken'\">"

    def fail() -> None:
        print(attack)
        raise RuntimeError(attack)

    fail.__name__ = fail.__qualname__ = attack
    failed = rc.load_balanced_view().apply_async(fail)
    rc.wait(failed)
    assert failed.exception() is not None
    page.go(f"{url}&page=task&id={failed.msg_ids[0]}")
    page.wait_for("document.querySelectorAll('pre').length >= 2")
    assert page.text().count(attack) >= 3
    for place in ("failures", "search", "stream", "overview"):
        page.go(f"{url}&page={place}")
        page.wait_for(f"document.querySelector('main.{place}')?.innerText.includes('<img')")
        assert page.run("document.querySelectorAll('img').length") == 0
        page.keep_picture(place + "-attacked")


def test_logs_can_be_read(page: Page, live: tuple[Client, str]) -> None:
    _, url = live
    page.go(f"{url}&page=logs")
    page.wait_for("document.querySelector('pre')?.textContent.includes('started the recorder')")
    page.wait_for_text("engine 1 (pid")  # in the controller's log
    names = page.run("[...document.querySelectorAll('.logs nav a')].map(a => a.textContent)")
    assert names[-2:] == ["engine 0", "engine 1"]
    page.keep_picture("logs")


def test_a_wrong_token_is_told(page: Page, past: str) -> None:
    page.go(f"{past[:-3]}&page=logs")
    page.wait_for_text("token in the address is wrong")
    assert "no logs" not in page.text()
    page.go(past.partition("#")[0])
    page.wait_for_text("no valid token")
    page.go(past)  # which only changes the part after the #
    page.wait_for_text("Look at past tasks")
    assert "token" not in page.text()
    # Only now, because the first page kept asking.
    assert {"403" in problem for problem in page.problems()} == {True}
