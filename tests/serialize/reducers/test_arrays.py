"""Bare arrays are read-only where they arrive; those inside objects can be changed."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any

import numpy as np
import pytest

from parallelz.serialize.fingerprints.values import ValueHasher
from parallelz.serialize.payload import Payload, dump, load
from parallelz.serialize.reducers.arrays import has_bare_array, is_left_alone

SIZES = [3, 100_000]  # inside the envelope; as a frame


class Model:
    def __init__(self, weights: Any) -> None:
        self.weights = weights


def travel(obj: object) -> Any:
    sent = dump(obj)
    return load(sent.data, [bytearray(buffer) for buffer in sent.buffers])  # type: ignore[arg-type]


def memory_of(sent: Payload) -> Any:
    return np.frombuffer(sent.buffers[0], "u1")


@pytest.mark.parametrize("size", SIZES)
@pytest.mark.parametrize(
    "make",
    [
        np.ones,
        lambda n: np.ones(2 * n)[::2],
        lambda n: np.array([1, "a", None] * n, dtype=object),
        lambda n: np.arange(n).astype("M8[s]"),
    ],
    ids=["floats", "with gaps", "objects", "dates"],
)
def test_an_array_by_itself_or_as_an_item_is_read_only(make: Any, size: int) -> None:
    made = make(size)
    array, (inner,), named = travel((made, [made.copy()], {"a": {"b": (made.copy(), 1)}}))
    assert not array.flags.writeable
    assert not inner.flags.writeable
    assert not named["a"]["b"][0].flags.writeable


@pytest.mark.parametrize("size", SIZES)
def test_an_array_inside_an_object_can_be_changed_and_nobody_else_sees_it(size: int) -> None:
    model = Model(np.ones(size))
    sent = dump([model])
    for are_ours in (False, False, True):
        (arrived,) = load(*sent, are_ours=are_ours)  # type: ignore[misc, attr-defined]
        assert arrived.weights[0] == 1
        arrived.weights[0] = 2
    assert model.weights[0] == (1 if size == 3 else 2)  # what is ours is changed where it lies


@pytest.mark.parametrize("size", SIZES)
def test_an_array_that_came_bare_can_be_changed_in_the_next_object(size: int) -> None:
    once = travel((np.ones(size), Model(1)))[0]
    assert not once.flags.writeable
    own = np.ones(size)
    own.flags.writeable = False
    for array in (once, own):
        twice = travel(Model(array))
        twice.weights += 1
        assert array[0] == 1


def test_a_model_beside_its_weights_can_go_on_learning() -> None:
    model = Model([np.ones(3), np.ones(3)])
    arrived, weights, first = travel((model, model.weights, model.weights[0]))
    arrived.weights[0] += 1
    assert weights[0][0] == first[0] == 2
    assert weights is arrived.weights
    assert not first.flags.writeable


@pytest.mark.parametrize("dtype", ["M8[ns]", "m8[s]", [("when", "M8[D]"), ("x", "f4")], ">f8"])
@pytest.mark.parametrize("order", ["C", "F"])
def test_arrays_that_numpy_would_copy_are_sent_where_they_lie(dtype: Any, order: Any) -> None:
    made = np.zeros((200, 100), dtype, order=order)
    sent = dump(made)
    assert np.shares_memory(memory_of(sent), made)
    arrived = travel(made)
    assert arrived.dtype == made.dtype
    assert arrived.flags.f_contiguous == made.flags.f_contiguous
    np.testing.assert_array_equal(arrived, made)


@pytest.mark.parametrize(
    "dtype", ["?", "i1", "<u8", ">i4", "f2", "c16", "U3", "M8[25s]", "i4,f8"]
)
@pytest.mark.parametrize("order", ["C", "F"])
@pytest.mark.parametrize("shape", [(), (0, 3), (3, 2)])
def test_small_arrays_arrive_as_they_are(dtype: Any, order: Any, shape: Any) -> None:
    made = np.ones(shape, "u1").astype(dtype, order=order)
    bare, inner = travel(made), travel(Model(made)).weights
    for arrived in (bare, inner):
        assert arrived.dtype == made.dtype
        assert arrived.flags.f_contiguous == made.flags.f_contiguous
        np.testing.assert_array_equal(arrived, made)
    inner.flat = made.flat
    with pytest.raises(ValueError, match="cannot set WRITEABLE flag"):
        bare.flags.writeable = True


def test_bare_arrays_are_read_where_they_lie_also_many_of_them() -> None:
    made = [np.full(10_000, number) for number in range(100)]
    sent = dump(made)
    arrived: Any = load(*sent)
    assert all(np.shares_memory(one, other) for one, other in zip(arrived, made, strict=True))


def test_a_list_that_contains_itself_and_an_array_arrives() -> None:
    ring: list[Any] = [np.ones(3)]
    ring.append(ring)
    arrived = travel(ring)
    assert arrived[0][0] == 1
    assert arrived[1][1] is arrived[1]


def test_memory_that_somebody_else_may_change_is_told_from_the_rest() -> None:
    kept = np.ones(10_000)
    for value in (kept, kept[10:], Model(kept), bytearray(20_000), np.ones(30_000)[100:20_000]):
        (view,) = dump([value]).buffers
        assert isinstance(view, memoryview)
        assert not is_left_alone(view)
    for make in (
        lambda: np.ones(10_000),
        lambda: Model(np.ones(10_000)),
        lambda: bytes(20_000),
    ):
        (view,) = dump([make()]).buffers
        assert isinstance(view, memoryview)
        assert is_left_alone(view)


def test_a_bare_array_is_found_at_any_depth_and_a_cycle_ends_the_search():
    cycle = [{"values": [0.5] * 20}] * 1000
    cycle += [cycle] * 1000
    assert not has_bare_array([cycle], is_writable=True)
    assert not has_bare_array([[SimpleNamespace(inner=np.zeros(2))]], is_writable=True)
    assert has_bare_array([(cycle, {1: [((np.zeros(2),),)]})], is_writable=True)
    fixed = np.frombuffer(bytes(8))
    assert not has_bare_array([fixed, [fixed]], is_writable=True)
    assert has_bare_array([fixed, [np.zeros(2)]], is_writable=True)
    assert has_bare_array([np.zeros(2), [fixed]], is_writable=False)


@pytest.mark.parametrize("size", SIZES)
@pytest.mark.parametrize("kind", [np.ndarray, np.recarray])
@pytest.mark.parametrize("name_type", ["U4", object])
def test_a_row_of_a_structured_array_takes_assignments(size, kind, name_type):
    fields = [("name", name_type), ("mass", ">f8"), ("flux", float, size)]
    star = np.array([("Vega", 2.1, 1.0)], fields).view(kind)[0]
    for row in travel(star), travel([star, np.ones(3)])[0]:
        assert (type(row), row.dtype) == (type(star), star.dtype)
        row["mass"] = row["flux"][0] = 0
        assert (row["name"], row["mass"], row["flux"].sum()) == ("Vega", 0, size - 1)
    assert star["mass"] == 2.1


def test_a_row_keeps_its_padding():
    """Checksums and the keys of the cache cover it."""
    data = bytes(range(16))
    row = np.frombuffer(data, np.dtype("u1,f8", align=True))[0]
    assert travel(row).tobytes() == data


@pytest.mark.parametrize("number", [-9999.0, 3.0])
def test_a_single_number_keeps_its_mask(number: float) -> None:
    sent = np.ma.masked_equal(number, -9999.0)
    assert np.ma.is_masked(travel(sent)) == (number == -9999.0)


def test_the_mask_of_a_single_number_changes_its_key_only_if_it_hides_the_number() -> None:
    plain, valid, hidden = (
        ValueHasher(repr).digest(np.ma.MaskedArray(3.0, mask), "the item")
        for mask in (np.ma.nomask, False, True)
    )
    assert plain == valid != hidden
