"""Every kind of store, for tests of what all of them promise.

A kind is a context manager that gives a function; each call of that begins with nothing
remembered and returns a function that opens the store, again and again as restarts would.
"""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Iterator
from itertools import count

import pytest
from helpers_postgres import PostgresServer, new_database
from helpers_store import RUN, SIGNER

from parallelz.store.interface import Store
from parallelz.store.memory import MemoryStore
from parallelz.store.sqlite.store import SqliteStore

Opener = Callable[[], Store]
Begin = Callable[[], Opener]


@contextlib.contextmanager
def _memory(request: pytest.FixtureRequest) -> Iterator[Begin]:
    def begin() -> Opener:
        store = MemoryStore()
        return lambda: store

    yield begin


@contextlib.contextmanager
def _sqlite(request: pytest.FixtureRequest) -> Iterator[Begin]:
    paths: pytest.TempPathFactory = request.getfixturevalue("tmp_path_factory")
    directory = paths.mktemp("sqlite")
    numbers = count()

    def begin() -> Opener:
        path = directory / f"{next(numbers)}.sqlite"
        return lambda: SqliteStore(path)

    yield begin


@contextlib.contextmanager
def _postgresql(request: pytest.FixtureRequest) -> Iterator[Begin]:
    # First, as it skips the test where there is no server; without one there may be no psycopg.
    server: PostgresServer = request.getfixturevalue("postgres_server")
    from parallelz.store.postgres.connection import connect
    from parallelz.store.postgres.store import PostgresStore

    with new_database(server) as url:

        def begin() -> Opener:
            with contextlib.closing(connect(url)) as connection:
                connection.begin()
                connection.execute(b"DELETE FROM task_rows")
                connection.execute(b"TRUNCATE engines, functions, runs, absent_clients")
                connection.commit()
            return lambda: PostgresStore(url, SIGNER)

        yield begin


STORES: dict[str, Callable[[pytest.FixtureRequest], contextlib.AbstractContextManager[Begin]]]
STORES = {"memory": _memory, "sqlite": _sqlite, "postgresql": _postgresql}
_SERVICES = {"postgresql"}


_KINDS = {
    name: pytest.param(name, marks=[pytest.mark.service] if name in _SERVICES else [])
    for name in STORES
}


@pytest.fixture(scope="module", params=_KINDS.values())
def begin(request: pytest.FixtureRequest) -> Iterator[Begin]:
    """Return what gives an empty store of each kind."""
    with STORES[request.param](request) as made:
        yield made


@pytest.fixture(params=[kind for name, kind in _KINDS.items() if name != "memory"])
def open_lasting_store(request: pytest.FixtureRequest) -> Iterator[Opener]:
    """Return what opens one store of each kind that outlives its process."""
    with STORES[request.param](request) as begin:
        yield begin()


@pytest.fixture
def open_store(begin: Begin) -> Opener:
    """Return what opens one store of each kind, which is empty at first."""
    return begin()


@pytest.fixture
def store(open_store: Opener) -> Iterator[Store]:
    """Return an open store of each kind, in a run."""
    made = open_store()
    made.begin_run(RUN, 0.0)
    yield made
    made.close()


@pytest.fixture
def memory_store() -> Iterator[Callable[..., MemoryStore]]:
    """Return what makes a store in memory with other limits, which the test need not close."""
    with contextlib.ExitStack() as stack:
        yield lambda **limits: stack.enter_context(contextlib.closing(MemoryStore(**limits)))
