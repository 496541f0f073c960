"""An error names the imports of the script that its engine lacks."""

from __future__ import annotations

import sys
import traceback
from types import ModuleType

import pytest

from parallelz.errors import as_original
from parallelz.serialize.exceptions import describe, rebuild


class Table:
    @property
    def broken(self):
        raise AttributeError("it has failed", name="broken", obj=self)


@pytest.fixture
def arrived(monkeypatch):
    """Return a function that sends an error to a notebook which has imported more."""

    def send(fail):
        with pytest.raises((AttributeError, LookupError)) as caught:
            fail()
        info, pickled = describe(caught.value)
        cells = ["import json, pytest", "import accessors.tables\nif False: import unused"]
        monkeypatch.setattr(sys.modules["__main__"], "_ih", cells, raising=False)
        for name in ("accessors", "accessors.tables"):
            monkeypatch.setitem(sys.modules, name, ModuleType(name))
        for owner in Table, traceback:
            monkeypatch.setattr(owner, "weather", property(), raising=False)
        return as_original(rebuild(info, *pickled))

    return send


@pytest.mark.parametrize(
    "fail", [lambda: Table().weather, lambda: Table.weather, lambda: traceback.weather]
)
def test_only_the_missing_import_is_named(arrived, fail):
    error = arrived(fail)
    note = error.__cause__.traceback.splitlines()[-1]
    assert note.startswith("Your program imports accessors.tables, but this engine has not.")
    assert not vars(error)


@pytest.mark.parametrize(
    "fail",
    [
        lambda: None.weather,
        lambda: Table().waether,
        lambda: Table().broken,
        lambda: traceback.waether,
        lambda: {}["weather"],
        lambda: [][0],
    ],
)
def test_other_errors_get_no_note(arrived, fail):
    assert "Your program imports" not in "".join(traceback.format_exception(arrived(fail)))


def test_the_object_that_lacks_an_attribute_stays_on_the_engine():
    with pytest.raises(AttributeError) as caught:
        _ = bytes(10**6).prise
    info, pickled = describe(caught.value)
    assert len(pickled.data) + sum(map(len, pickled.buffers)) < 10**5
    error = rebuild(info, *pickled)
    assert (error.name, error.obj) == ("prise", None)
