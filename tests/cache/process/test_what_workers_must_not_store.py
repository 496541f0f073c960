"""In worker processes, the cache keeps no placeholder of an outage, and no API key."""

import warnings
from functools import partial
from pathlib import Path

import pytest
from helpers_web_service import KEY, defined, running_service

import parallelz
from parallelz import PerformanceWarning

pytestmark = [pytest.mark.process, pytest.mark.forks]

GETS = {
    "urllib.request": "urllib.request.urlopen(url + path).read()",
    "requests": "requests.get(url + path).content",
}


@pytest.fixture
def service(monkeypatch):
    monkeypatch.setenv("no_proxy", "127.0.0.1")
    with running_service() as service:
        yield service


@pytest.fixture
def cached_map(back_end, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    return partial(parallelz.map, n=1, progress=False, cache="cache")


@pytest.mark.parametrize("library", GETS)
def test_only_the_items_of_an_outage_run_again(service, cached_map, library):
    pytest.importorskip(library)
    source = f"""
import {library}
def ask(name):
    path = "/" + name
    for _ in range(2 if name == "retried" else name != "quiet"):
        try:
            page = {GETS[library]}
        except OSError:
            page = None
    return name
"""
    ask, asked = defined(source, url=service.url)["ask"], []
    statuses = {"/down": [503], "/broken": [None], "/gone": [404], "/retried": [503, 200]}
    service.status_for = lambda path: statuses.get(path, [200]).pop(0)
    names = ["quiet", "quiet", "down", "quiet", "broken", "gone", "retried", "up"]
    with pytest.warns(PerformanceWarning, match="so it may return a placeholder"):
        assert cached_map(ask, names) == names
    service.status_for = lambda path: asked.append(path) or 200
    assert cached_map(ask, names) == names
    assert asked == ["/down", "/broken"]


def test_no_api_key_is_stored(service, cached_map, monkeypatch):
    pytest.importorskip("requests")
    source = """
import os, requests
def ask(way):
    answer = requests.get(url, headers=HEADERS)
    if way == "variable":
        return api_key
    if way == "environment":
        return os.environ["OUR_API_KEY"]
    return {"response": answer, "header": HEADERS["Authorization"], "status": answer.ok}[way]
"""
    monkeypatch.setenv("OUR_API_KEY", f"{KEY}-1")
    values = {"api_key": f"{KEY}-2", "HEADERS": {"Authorization": f"Bearer {KEY}-3"}}
    ask = defined(source, url=service.url, **values)["ask"]
    ways = ["status", "variable", "environment", "response", "header"]
    with pytest.warns(PerformanceWarning, match="they contain an API key"):
        assert cached_map(ask, ways)[:3] == [True, f"{KEY}-2", f"{KEY}-1"]
    stored = b"".join(k.read_bytes() for k in Path("cache").rglob("*") if k.is_file())
    assert KEY.encode() not in stored
    with warnings.catch_warnings(action="error"):
        assert service.cost_of(lambda: cached_map(ask, ways[:1])) == ([True], 0)
