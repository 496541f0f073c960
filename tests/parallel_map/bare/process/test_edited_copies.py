"""A map whose tasks only change their copies gets one warning, and other maps get none."""

from __future__ import annotations

import contextlib
import functools
import logging
import mmap
import os
import pprint
import socket
import sqlite3
import tempfile
import warnings
from multiprocessing.shared_memory import SharedMemory
from pathlib import Path
from types import SimpleNamespace

import numpy as np
import pytest

import parallelz

pytestmark = [
    pytest.mark.process,
    pytest.mark.forks,
    pytest.mark.linux(reason="only its maps fork"),
    pytest.mark.usefixtures("no_cluster"),
]


def warnings_of(function, items, **options):
    with warnings.catch_warnings(record=True, action="always") as seen:
        parallelz.map(function, items, n=2, progress=False, **options)
    return [str(each.message) for each in seen if each.category is parallelz.CorrectnessWarning]


def stars():
    return [{"counts": counts} for counts in range(4)]


def add_flux(star):
    star["flux"] = 2 * star["counts"]


def center(values):
    values -= values.mean()


def fill(row, out):
    out[row] = row + 1


class Mesh:
    def __init__(self):
        self.parts = {object() for _ in range(3)}

    @functools.cached_property
    def volume(self):
        return len(self.parts)

    def refine(self):
        self.level = 2


@pytest.mark.parametrize(
    ("function", "items", "options", "advice"),
    [
        (
            add_flux,
            stars(),
            {},
            "`return star`, and keep the results: items = parallelz.map(add_flux, items)",
        ),
        (add_flux, stars(), {"seed": 1}, "End add_flux with `return star`"),
        (center, [np.arange(3.0), np.ones(3)], {}, "End center with `return values`"),
        (Mesh.refine, [Mesh(), Mesh()], {}, "items = parallelz.map(Mesh.refine, items)"),
        (lambda mesh: mesh.refine(), [Mesh()], {}, "a function that ends with `return mesh`"),
        (functools.partial(fill, out=np.zeros(4)), range(4), {}, "Return the values instead"),
    ],
    ids=["dict", "seed", "array", "method", "lambda", "constant argument"],
)
def test_lost_edits_get_one_warning_with_the_corrected_call(function, items, options, advice):
    (text,) = warnings_of(function, items, **options)
    assert advice in text


def test_a_filled_variable_has_the_only_warning():
    seen = []

    def collect(star):
        add_flux(star)
        seen.append(len(seen))

    (text,) = warnings_of(collect, stars())
    assert "changes 'seen'" in text


def must_be_dim(star):
    if star["flux"] > 100:
        raise ValueError(star)


def complain(star):
    if star["flux"] > 100:
        logging.getLogger("stars").info("too bright")


def create_table(star):
    with contextlib.closing(sqlite3.connect(f"{star['flux']}.db")) as database:
        database.executescript("CREATE TABLE stars (flux)")


def storing_in(cells):
    def store(star):
        cells[star["counts"]] = 1

    return store


@pytest.fixture
def port():
    with socket.create_server(("127.0.0.1", 0)) as listener:
        yield listener.getsockname()[1]


RESPONSE = SimpleNamespace(raise_for_status=int)

EFFECTS = {
    "file": lambda _: lambda star: Path(str(star["flux"])).write_text("done", "utf-8"),
    "write in a library": lambda _: pprint.pp,
    "empty file": lambda _: lambda star: open(str(star["flux"]), "xb").close(),
    "folder": lambda _: lambda _: tempfile.mkdtemp(dir="."),
    "database": lambda _: create_table,
    "socket": lambda port: lambda _: socket.create_connection(("127.0.0.1", port)).close(),
    "subprocess": lambda _: lambda _: os.popen("true").close(),
    "check": lambda _: must_be_dim,
    "check of a response": lambda _: lambda _: RESPONSE.raise_for_status(),
    "log": lambda _: complain,
    "shared memory": lambda _: storing_in(mmap.mmap(-1, 4)),
    "mapped file": lambda _: storing_in(np.memmap("cells", "u1", "w+", shape=4)),
}


@pytest.mark.parametrize("effect", EFFECTS)
def test_an_edit_beside_another_purpose_gets_no_warning(effect, port, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    act = EFFECTS[effect](port)

    def work(star):
        add_flux(star)
        act(star)

    assert warnings_of(work, stars()) == []


def test_a_task_that_attaches_to_shared_memory_gets_no_warning():
    def store(job):
        with contextlib.closing(SharedMemory(job.pop("name"), track=False)) as own:
            own.buf[job["cell"]] = 1

    with contextlib.closing(SharedMemory(create=True, size=2, track=False)) as block:
        try:
            assert warnings_of(store, [{"name": block.name, "cell": k} for k in (0, 1)]) == []
            assert bytes(block.buf) == b"\1\1"
        finally:
            block.unlink()


def test_reading_a_sparse_matrix_gets_no_warning():
    sparse = pytest.importorskip("scipy.sparse")

    def measure(matrix):
        matrix.max()

    assert warnings_of(measure, [sparse.csr_array(np.eye(3)) for _ in range(2)]) == []


def test_searches_and_filled_caches_get_no_warning():
    def search(star):
        add_flux(star)
        return star if star["flux"] > 100 else None

    def measure(mesh):
        abs(mesh.volume)

    assert warnings_of(search, stars()) == []
    assert warnings_of(lambda star: add_flux(star) or star["flux"] or None, stars()) == []
    assert warnings_of(measure, [Mesh(), Mesh()]) == []
