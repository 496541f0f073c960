"""What the error of a real map says about cut files, pickling and read-only arrays."""

import subprocess
import sys
import time
from functools import partial

import pytest

import parallelz
from parallelz.display.error_text import error_text
from parallelz.parallel_map.cluster.lost_forks import LostForks

pytestmark = pytest.mark.process


def text_of(error):
    return "\n".join([str(error), *getattr(error, "__notes__", ())])


@pytest.mark.parametrize("run", [parallelz.map, parallelz.imap])
@pytest.mark.usefixtures("back_end", "no_time_to_finish")
def test_an_error_says_that_other_files_may_be_incomplete(run, tmp_path):
    half = tmp_path / "half.txt"

    def convert(number):
        if number == 1:
            half.write_text("the first half")
            time.sleep(600)
        while not half.exists():
            time.sleep(0.01)
        raise ValueError("a damaged input")

    with pytest.raises(ValueError, match="a damaged input") as raised:
        list(run(convert, range(2), n=2, progress=False))
    assert text_of(raised.value).count("may be incomplete") == 1
    assert error_text(raised.value).endswith("ValueError: a damaged input")
    assert "may be incomplete" in error_text(raised.value)


@pytest.mark.parametrize("run", [parallelz.map, parallelz.imap])
@pytest.mark.parametrize(("count", "context"), [(1, None), (3, "threads")])
def test_an_error_that_interrupts_nothing_says_nothing_of_files(run, count, context, tmp_path):
    def convert(_):
        (tmp_path / "missing" / "out.txt").write_text("")

    with pytest.raises(FileNotFoundError) as raised:
        list(run(convert, range(count), context=context, progress=False))
    assert "may be incomplete" not in text_of(raised.value)


@pytest.mark.parametrize(
    "place", ["argument", "item", pytest.param("result", marks=pytest.mark.forks)]
)
def test_an_open_data_set_gets_advice(place):
    class Raster:
        def __reduce__(self):
            raise TypeError("no default __reduce__ due to non-trivial __cinit__")

    function, items, context = {
        "argument": (partial(lambda k, raster: k, raster=Raster()), [0], "spawn"),
        "item": (id, [Raster()], "spawn"),
        "result": (lambda _: Raster(), [0], None),
    }[place]
    with pytest.raises(parallelz.SerializationError) as raised:
        parallelz.map(function, items, context=context, progress=False)
    assert text_of(raised.value).count("Open or create such objects inside the function") == 1


FILLS_AN_ARRAY = """
import numpy, parallelz

def fill(k):
    numpy.frombuffer(bytes(8))[k] = 1

parallelz.map(fill, [0], progress=False)
"""
IN_IPYTHON = f"""
from IPython.core.interactiveshell import InteractiveShell
from traitlets.config import Config

config = Config(HistoryManager=Config(enabled=False))
InteractiveShell.instance(config=config).run_cell({FILLS_AN_ARRAY!r})
"""


@pytest.mark.parametrize("code", [FILLS_AN_ARRAY, IN_IPYTHON], ids=["script", "ipython"])
def test_the_advice_on_a_read_only_array_comes_once(code, tmp_path):
    command = [sys.executable, "-c", code]
    done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=False)
    assert (done.stdout + done.stderr).count("use a copy") == 1


def test_a_table_that_workers_lack_is_blamed_on_the_threads_of_duckdb():
    CatalogException = type("CatalogException", (Exception,), {})  # a fake of DuckDB's

    def query(_):
        raise CatalogException("Table with name sales does not exist!")

    (error,) = parallelz.map(query, [0], n=1, return_exceptions=True)
    lost = LostForks()
    lost.blame("DuckDB")
    lost.explain([error])
    assert "not forks of your program, because DuckDB" in text_of(error)
