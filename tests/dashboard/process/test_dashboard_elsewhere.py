"""The pages in a real browser, when the cluster or its history is not on the browser's host."""

from __future__ import annotations

import os
import re
from importlib.util import find_spec
from pathlib import Path

import pytest
from helpers_browser import Page, opened_page
from helpers_dashboard import COMMAND, address_in, running_dashboard
from helpers_hosts import (
    Script,
    copy_file,
    network_of,
    require_hosts,
    start_controller,
    start_engines,
)
from helpers_lab import running_lab
from helpers_postgres import PostgresServer, new_database
from helpers_site import HOST, PYTHON, running_centre

from parallelz import Client, Cluster

pytestmark = pytest.mark.service


def fail(rc: Client, message: str) -> None:
    def expose() -> None:
        print("the shutter is open")
        raise ValueError(message)

    assert rc.load_balanced_view().apply_async(expose).exception() is not None


def visit_pages(page: Page, url: str, message: str) -> None:
    """Follow the links from the first page to a task that has failed in `expose`."""
    page.go(url)
    page.wait_for_text("Engines busy")
    for name, text in (("stream", "expose"), ("search", message), ("failures", message)):
        page.click(f"nav a[href$={name}]")
        page.wait_for(f"document.querySelector('main.{name}')?.innerText.includes({text!r})")
    assert page.run("document.querySelector('#runs').selectedOptions[0].text").endswith("(now)")
    page.click("a.all")
    page.click("td.id a")
    page.wait_for_text("the shutter is open")
    assert page.run("document.querySelector('#trouble').hidden")


def leave(page: Page) -> None:
    """Stop asking a dashboard that is about to end."""
    page.go("about:blank")
    page.wait_for("location.href === 'about:blank'")


def test_a_cluster_behind_ssh(page: Page, tmp_path: Path) -> None:
    with running_centre(tmp_path), Cluster(n=1, host=HOST, python=PYTHON) as rc:
        fail(rc, "clouds")
        with running_dashboard("--host", HOST) as (_, url):
            visit_pages(page, url, "clouds")
            page.click("nav a[href$=logs]")
            page.wait_for_text("There are no logs on this host")
            leave(page)


def test_the_link_through_jupyter(
    page: Page, rc: Client, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    if not (find_spec("jupyterlab") and find_spec("jupyter_server_proxy")):
        stop = pytest.fail if os.environ.get("PARALLELZ_REQUIRE_SERVICES") else pytest.skip
        stop("JupyterLab or jupyter-server-proxy is not installed")
    monkeypatch.setenv("JPY_PARENT_PID", str(os.getpid()))  # as in a kernel
    fail(rc, "wind")
    dashboard = rc.dashboard(0, browser=False)
    try:
        with running_lab(tmp_path) as lab:
            (link,) = re.findall(r'href="/(proxy/[^"]*)"', dashboard._repr_html_())
            visit_pages(page, lab + link, "wind")
            assert page.run("location.pathname").startswith("/proxy/")
            leave(page)
    finally:
        dashboard.close()


def test_a_history_in_postgresql_over_two_runs(
    page: Page, postgres_server: PostgresServer, tmp_path: Path
) -> None:
    with new_database(postgres_server) as store:
        cluster = Cluster(n=1, profile_dir=tmp_path, cluster_id="", store=store)
        with cluster as rc:
            fail(rc, "rain")
        with cluster as rc:
            fail(rc, "snow")
            url = rc.dashboard(0, browser=False).url
            visit_pages(page, url, "snow")
            page.click("nav a[href$=failures]")
            earlier = page.wait_for("document.querySelector('#runs').options[1]?.value")
            page.go(f"{url}&page=failures&run={earlier}")
            page.wait_for_text("rain")
            assert "snow" not in page.text()
            leave(page)


@pytest.mark.usefixtures("browser")  # which skips the test if there is none
def test_engines_on_several_hosts(tmp_path: Path) -> None:
    require_hosts()
    program = """
def expose():
    print("the shutter is open", flush=True)
    raise ValueError("fog")
def guide():
    print("locked on a star")
    time.sleep(600)
north, south = (rc[engines_of(name)[0]] for name in ("north", "south"))
north.apply_async(expose).exception()
running = south.apply_async(guide)
tell(running.msg_ids[0])
input()
"""
    with network_of(tmp_path, ["head", "north", "south"]) as network:
        head, *workers = network.hosts
        start_controller(head, "--ip=*")
        for worker in workers:
            copy_file("engine", head, worker)
            start_engines(worker, 1)
        copy_file("client", head, head)
        task_id = Script(head, program, engines=2).hear()
        url = address_in(head.start(*COMMAND).stdout or ())
        with opened_page("about:blank", tmp_path / "browser", prefix=head.command()) as page:
            visit_pages(page, url, "fog")
            assert " on north" in page.text()
            page.click("nav a[href$=overview]")
            rows = "[...document.querySelectorAll('.engines tbody tr')].map(r => r.innerText)"
            for pattern in ("north.*idle.* MB", "south.*guide.* MB"):
                page.wait_for(f"{rows}.some(row => /{pattern}/s.test(row))")
            page.keep_picture("hosts")
            page.click(f".engines a[href$='{task_id}']")
            page.wait_for_text("locked on a star")
            assert page.problems() == []
