"""The table of symbols gives the places of hidden names, or nothing."""

import ctypes
import re
from pathlib import Path

import pytest

from parallelz.system.machine import libraries
from parallelz.system.machine.symbols import offsets_in

pytestmark = pytest.mark.linux(reason="only Linux has ELF files")


@pytest.fixture
def openblas():
    """The path of numpy's OpenBLAS."""
    pytest.importorskip("numpy")
    return next(k for k in libraries.loaded_libraries() if re.search(r"numpy.*openblas", k))


def test_the_places_are_those_of_the_loaded_library(openblas):
    names = ["scipy_openblas_get_config64_", "scipy_openblas_set_num_threads64_"]
    offsets, library = (
        offsets_in(openblas, [*names, "unknown", "get_config64_"]),
        ctypes.CDLL(openblas),
    )
    assert [*offsets] == names
    bases = {ctypes.cast(library[k], ctypes.c_void_p).value - offsets[k] for k in names}
    assert len(bases) == 1


@pytest.mark.parametrize("nbytes", [0, 5, 64, 100_000])
def test_a_file_without_a_table_has_no_names(openblas, tmp_path, nbytes):
    with Path(openblas).open("rb") as file:
        (tmp_path / "cut.so").write_bytes(file.read(nbytes))
    assert offsets_in(str(tmp_path / "cut.so"), ["blas_num_threads"]) == {}
    assert offsets_in(str(tmp_path / "missing.so"), ["blas_num_threads"]) == {}


def test_an_unknown_version_is_left_to_its_public_functions(openblas, monkeypatch):
    assert [each.stop is None for each in libraries._controls_of(openblas)] == [False]
    monkeypatch.setattr(libraries, "_TESTED_OPENBLAS", range(0))
    assert [each.stop is None for each in libraries._controls_of(openblas)] == [True]


@pytest.mark.parametrize("step", [0, 8])
def test_a_file_that_differs_from_the_loaded_one_is_not_trusted(monkeypatch, step):
    def offsets(_path, names):
        return {name: 8 * number for number, name in enumerate(names)} if step else {}

    monkeypatch.setattr(libraries, "offsets_in", offsets)
    assert libraries._addresses_in("", ctypes.CDLL(None), ["malloc", "free", "puts"]) == []
