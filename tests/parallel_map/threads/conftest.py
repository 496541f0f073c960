from functools import partial

import pytest
from helpers_web_service import running_service

import parallelz
from parallelz.parallel_map.threads import coroutines


@pytest.fixture
def service(monkeypatch):
    monkeypatch.setenv("no_proxy", "127.0.0.1")
    with running_service() as service:
        yield service
    for loop in coroutines._loops.values():  # which keeps the threads of `asyncio.to_thread`
        if executor := loop._default_executor:
            executor.shutdown()
            loop._default_executor = None


@pytest.fixture
def cached_map(tmp_path, monkeypatch):
    """Return a map on threads with a new cache, in a new working directory."""
    monkeypatch.chdir(tmp_path)
    cache = tmp_path / "cache"
    return partial(parallelz.map, context="threads", n=4, progress=False, cache=cache)
