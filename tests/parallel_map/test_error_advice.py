"""The notes on a map's error appear only where they are true."""

import pickle
import threading

import pytest

from parallelz import SerializationError
from parallelz.errors import CUT_FILES_NOTE
from parallelz.parallel_map import map_errors
from parallelz.serialize import payload


def notes_of(error):
    return getattr(error, "__notes__", [])


@pytest.mark.parametrize(
    ("tasks", "starts"),
    [
        ([], []),
        ([range(3, 4)], ["Item 3 did not finish in time and was interrupted"]),
        (
            [range(7, 8), range(2, 4), range(0, 2)],
            ["Items 0 to 3, 7 did not finish in time and were interrupted"],
        ),
    ],
)
def test_a_note_names_the_items_that_were_cut(tasks, starts):
    map_errors.note_cut_items(error := ValueError(), tasks)
    assert notes_of(error) == [f"{each}, {CUT_FILES_NOTE}" for each in starts]


class Refusing:
    def __init__(self, error):
        self.error = error

    def __reduce__(self):
        raise self.error


def refusal_of(value):
    with pytest.raises(SerializationError) as raised:
        payload.dump(value)
    return raised.value


def advice_on(error):
    for _ in range(2):
        map_errors.suggest_threads(error)
    return notes_of(error)


def test_what_cannot_be_pickled_belongs_inside_the_function():
    (note,) = advice_on(refusal_of(Refusing(pickle.PicklingError("an open raster"))))
    assert "inside the function" in note
    assert "threads" not in note


def test_a_lock_gets_only_the_advice_on_threads():
    (note,) = advice_on(refusal_of(threading.Lock()))
    assert 'context="threads"' in note


def test_other_errors_of_serialization_get_no_advice_to_open_files():
    assert not advice_on(refusal_of(k for k in "has advice of its own"))
    assert not advice_on(refusal_of(Refusing(MemoryError())))
    assert not advice_on(SerializationError("the fields of Point have other sizes"))
