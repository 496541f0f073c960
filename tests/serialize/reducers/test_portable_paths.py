"""Pickles name nothing that only the sender's operating system has."""

import os
import pickletools
import sys
from pathlib import Path

import pytest

from parallelz.serialize import payload


def texts_in(value):
    data, frames = payload.dump(value)
    assert payload.load(data, frames) == value
    return {text for _, text, _ in pickletools.genops(data) if isinstance(text, str)}


@pytest.mark.parametrize(
    "path", [Path(), Path("runs", "ä b.csv"), Path.home(), Path("//a/b/c")]
)
def test_a_path_is_rebuilt_as_the_kind_of_its_receiver(path):
    assert texts_in({"in": [path]}) == {"in", Path.__module__, "Path", path.as_posix()}


@pytest.mark.skipif(sys.platform != "win32", reason="needs Windows: its modules behind os")
@pytest.mark.parametrize("value", [os.path, os.path.join, os.path.isdir, os.listdir])
def test_the_functions_of_os_are_those_of_the_receiver(value):
    assert texts_in([value]).isdisjoint({"nt", "ntpath"})
