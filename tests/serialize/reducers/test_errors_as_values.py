"""An exception inside a result or an item keeps its text, its attributes and its cause."""

import json
import subprocess
import threading
from pathlib import Path

import numpy as np
import pytest
from helpers_projects import output_of

from parallelz.serialize import payload
from parallelz.serialize.fingerprints.agreement import digest_of_part
from parallelz.serialize.reducers import table


def copy_of(error):
    return payload.load(*payload.dump({"error": [error]}))["error"][0]


def caused(error, cause):
    error.__cause__ = cause
    return error


def test_the_constructor_is_not_called_again():
    class NoFit(OSError):
        __slots__ = ("stage",)

        def __init__(self, star, *, stage):
            super().__init__(2, f"no fit for {star}")
            self.star, self.stage = star, stage

    copy = copy_of(NoFit("a", stage=3))
    assert (str(copy), copy.errno) == ("[Errno 2] no fit for a", 2)
    assert (copy.star, copy.stage) == ("a", 3)


@pytest.mark.parametrize(
    "error",
    [
        subprocess.TimeoutExpired(cmd="solve", timeout=3),
        np.exceptions.AxisError(3, 2),
        json.JSONDecodeError("bad", "{x", 1),
        UnicodeDecodeError("utf-8", b"x", 0, 1, "bad"),
        ImportError("missing", name="lab"),
        ExceptionGroup("two", [ValueError(1), KeyError(2)]),
    ],
)
def test_errors_of_libraries_keep_their_text(error):
    copy = copy_of(error)
    assert (type(copy), str(copy), vars(copy)) == (type(error), str(error), vars(error))


def test_causes_travel_if_they_can():
    first = subprocess.TimeoutExpired(cmd="solve", timeout=3)
    copy = copy_of(caused(ValueError(1), caused(KeyError(2), first)))
    assert (repr(copy.__cause__), str(copy.__cause__.__cause__)) == ("KeyError(2)", str(first))
    assert copy_of(caused(ValueError(1), KeyError(threading.Lock()))).__cause__ is None
    circle = ValueError(1)
    copy = copy_of(caused(circle, circle))
    assert copy.__cause__ is copy


def test_a_cause_that_may_fail_to_load_is_dropped():
    class Point:
        def __reduce__(self):
            return int, ("no number",)

    class Locked(Exception):
        lock = threading.Lock()

    reworded = UnicodeDecodeError("utf-8", b"x", 0, 1, "bad")
    reworded.args = ("in stars.csv",)
    for cause in KeyError(Point()), KeyError([reworded]), reworded, Locked():
        copy = copy_of(caused(ValueError(1), cause))
        assert (copy.args, copy.__cause__) == ((1,), None)


def test_a_cause_may_hold_paths_and_numbers():
    args = (Path("a"), np.float64(2), 1j, {"steps": [1, (2, None)]})
    assert copy_of(caused(ValueError(1), KeyError(*args))).__cause__.args == args


def test_a_slot_that_cannot_be_pickled_is_left_to_the_constructor():
    class Busy(Exception):
        __slots__ = ("lock",)

        def __init__(self, text):
            super().__init__(text)
            self.lock = threading.Lock()

    assert str(copy_of(Busy("wait"))) == "wait"


def test_the_keys_of_the_cache_stay_those_of_earlier_releases(monkeypatch):
    error = caused(subprocess.CalledProcessError(2, "solve"), KeyError(1))
    digest = digest_of_part("", error)
    monkeypatch.setattr(table, "imported_errors", list)
    monkeypatch.setattr(table, "_tables", table._Tables((), {}, {}))
    assert digest_of_part("", error) == digest


@pytest.mark.process
@pytest.mark.slow
def test_results_and_items_of_maps_keep_text_and_cause(tmp_path):
    script = """
        import parallelz
        parallelz.map(repr, [object], progress=False)  # the class below is newer than this map
        class NoFit(Exception):
            def __init__(self, star):
                super().__init__(f"no fit for {star}")
                self.star = star
        def fit(star):
            try:
                raise NoFit(star) from KeyError(star)
            except NoFit as error:
                return error
        def seen(error):
            return str(error), error.star, repr(error.__cause__)
        wanted = [seen(fit("a"))] * 2
        for options in {}, {"context": "spawn"}, {"cache": "cache"}, {"cache": "cache"}:
            errors = parallelz.map(fit, "aa", n=1, progress=False, **options)
            assert [*map(seen, errors)] == wanted, options
            assert parallelz.map(seen, errors, n=1, progress=False, **options) == wanted
        assert [*parallelz.imap(seen, iter(errors), n=1, progress=False)] == wanted
    """
    output_of(tmp_path, script)
