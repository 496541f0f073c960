"""What `help()` shows is what happens: the examples of public docstrings run on a cluster."""

from __future__ import annotations

import doctest
import inspect
from collections.abc import Iterator
from pathlib import Path

import pytest

import parallelz
from parallelz import Client, Cluster

pytestmark = pytest.mark.process

MOST_USED = {
    *("map", "imap", "using", "rng", "load", "Cluster", "Client", "Pool", "AsyncResult"),
    *(f"View.{name}" for name in ("apply_sync", "apply_async", "map_sync", "map_async")),
    *(f"DirectView.{name}" for name in ("push", "pull", "scatter", "gather")),
}


def _public_docstrings() -> Iterator[tuple[str, str | None]]:
    """Yield those of the public names, their base classes, and the members of both."""
    for name in (*parallelz.__all__, "map", "imap", "using"):
        public = getattr(parallelz, name)
        if inspect.isfunction(public):
            yield name, public.__doc__
        for base in public.__mro__ if inspect.isclass(public) else ():
            if base.__module__.startswith("parallelz."):
                yield base.__name__, base.__doc__
                for member in vars(base):
                    value = inspect.getattr_static(base, member)
                    value = getattr(value, "__func__", value)
                    if inspect.isfunction(value) or isinstance(value, property):
                        yield f"{base.__name__}.{member}", value.__doc__


EXAMPLES = {name: text for name, text in _public_docstrings() if text and ">>>" in text}


@pytest.fixture(scope="module")
def default_cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    """Run two engines in a profile that `Client()` finds if its parent is `IPYTHONDIR`."""
    cluster = Cluster(n=2, profile_dir=tmp_path_factory.mktemp("ipython") / "profile_default")
    with cluster as rc:
        rc.hub_history()  # starts its reader now: each test is checked for leaving nothing
        yield cluster
        rc.cancel()  # the cluster would wait for tasks that a failed example has left


@pytest.fixture
def rc(default_cluster: Cluster, monkeypatch: pytest.MonkeyPatch) -> Iterator[Client]:
    """Return a new client, so that no example gets the initializers of another one."""
    monkeypatch.setenv("IPYTHONDIR", str(Path(default_cluster.profile_dir).parent))
    with default_cluster.connect_client_sync() as client:
        client.clear(block=True)
        yield client


def test_the_most_used_callables_have_examples() -> None:
    assert MOST_USED - EXAMPLES.keys() == set()


@pytest.mark.parametrize("name", EXAMPLES)
def test_the_example_gives_what_it_shows(
    name: str, rc: Client, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)  # for examples that write files
    # docs/api/index.md promises these names. Functions of `__main__` travel by value.
    names = {"__name__": "__main__", "parallelz": parallelz, "rc": rc}
    test = doctest.DocTestParser().get_doctest(EXAMPLES[name], names, name, None, 0)
    report: list[str] = []
    outcome = doctest.DocTestRunner().run(test, out=report.append)
    assert outcome.attempted > 0
    assert outcome.failed == 0, "".join(report)
