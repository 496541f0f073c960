"""Items that one pickler writes load like pickles of their own, alone or joined."""

from __future__ import annotations

import pickle
from collections import OrderedDict
from datetime import UTC, datetime, time
from decimal import Decimal
from fractions import Fraction
from itertools import groupby
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from parallelz.protocol.buffers import INLINE_BYTES_MAX
from parallelz.protocol.items import ITEM_BYTES_MAX, payload_of
from parallelz.protocol.slices import Pickles
from parallelz.serialize import payload
from parallelz.serialize.item_loader import load_calls
from parallelz.serialize.item_pickler import ItemPickler
from parallelz.serialize.references import Reference
from parallelz.serialize.small_pickles import are_plain, load_items

np = pytest.importorskip("numpy")


def _local_class() -> type:
    class Box:  # it cannot be imported, like a class of a script
        def __init__(self, content):
            self.content = content

        def __repr__(self):
            return f"Box({self.content!r})"

    return Box


Box = _local_class()
LEAVES = [
    *(None, -1, 10**30, 0.5, "text", b"\x80\x03.", bytearray(b"a"), {1}, frozenset([2])),
    *(1j, range(3), Fraction(1, 3), Decimal(2), OrderedDict, len, np.float64(2), np.int8(3)),
    *("x" * 3000, bytes(INLINE_BYTES_MAX), np.arange(3), np.ones((60, 60))),
]
values = st.recursive(
    st.sampled_from(range(len(LEAVES))).map(LEAVES.__getitem__),
    lambda inner: (
        inner.map(Box)
        | inner.map(lambda value: {"key": value})
        | inner.map(lambda value: [value, value])
        | st.tuples(inner, inner)
    ),
    max_leaves=4,
)


def unshared(pickled: Any) -> Any:
    return pickled if isinstance(pickled, bytes) else memoryview(b"".join(pickled))


def whole(pickler: ItemPickler, item: object) -> Any:
    """Return an item with its head."""
    pickled = pickler.dump(item)
    return pickler.head + pickled if isinstance(pickled, bytes) else unshared(pickled)


def series_of(pickler: ItemPickler, items: list[Any]) -> list[tuple[bytes, list[Any]]]:
    """Return the items in runs that have the same head."""
    pairs = [(unshared(pickler.dump(item)), pickler.head) for item in items]
    runs = ([*run] for _, run in groupby(pairs, lambda pair: id(pair[1])))
    return [(run[0][1], [item for item, _ in run]) for run in runs]


def loaded_together(results: list[Any]) -> list[Any]:
    return [
        value
        for head, items in series_of(ItemPickler(has_head=True), results)
        for value in (
            load_items(items, head)
            if all(type(item) is bytes for item in items)
            else [payload.load(*payload_of(item, head)) for item in items]
        )
    ]


def shape_of(value: Any, depth: int = 0) -> Any:
    """Return all that is promised about a value that arrives."""
    if isinstance(value, np.ndarray):
        # For large arrays the transport decides, and deep in containers nothing is promised.
        has_rule = value.nbytes < INLINE_BYTES_MAX and depth < 2
        return value.shape, value.tobytes(), value.dtype, has_rule and value.flags.writeable
    if type(value) is Box:
        return Box, shape_of(value.content, -100)
    if type(value) in (list, tuple, dict):
        inner = value.values() if type(value) is dict else value
        return type(value), [shape_of(each, depth + 1) for each in inner]
    return type(value), repr(value)


@settings(derandomize=True)
@given(st.lists(values, min_size=1, max_size=4), st.lists(st.integers(0, 3), max_size=8))
def test_results_load_like_single_ones(different: list[Any], repeats: list[int]) -> None:
    results = [*different, *(different[place % len(different)] for place in repeats)]
    expected = [shape_of(payload.load(*payload.dump(result))) for result in results]
    pickler = ItemPickler(has_head=True)
    items = [whole(pickler, result) for result in results]
    assert [shape_of(payload.load(*payload_of(item))) for item in items] == expected
    # The history keeps a frame as plain data.
    assert [shape_of(payload.load(bytes(item))) for item in items] == expected
    joined = loaded_together(results)
    assert [*map(shape_of, joined)] == expected
    mutable = [id(value) for value in joined if type(value) in (list, dict, set, Box)]
    assert len(set(mutable)) == len(mutable)


def test_an_item_with_objects_is_never_marked_as_plain() -> None:
    for padding in (0, INLINE_BYTES_MAX):
        item = whole(ItemPickler(), (payload.PLAIN, (Fraction(1, 3), bytes(padding)), {}))
        assert not are_plain([bytes(item)])


class Unit:
    def __new__(cls, *, name):
        unit = super().__new__(cls)
        unit.name = name
        return unit

    def __getnewargs_ex__(self):
        return (), {"name": self.name}

    def __repr__(self):
        return f"Unit({self.name!r})"


@pytest.mark.parametrize(
    "value",
    [datetime(2021, 10, 31, 2, 30, tzinfo=UTC, fold=1), time(2, 30, fold=1), Unit(name="m")],
)
def test_objects_keep_what_only_newer_protocols_store(value: object) -> None:
    loaded, calls = loaded_together([value] * 4), ItemPickler()
    items = [whole(calls, (payload.PLAIN, (value,), {})) for _ in range(4)]
    loaded += (args[0] for args in load_calls(items, 0))
    assert [*map(repr, loaded)] == [repr(value)] * 8


def test_cycles_survive_in_joined_items() -> None:
    box = Box(set())
    box.content.add(box)
    boxes = loaded_together([box] * 5)
    assert [each.content for each in boxes] == [{each} for each in boxes]


@pytest.mark.parametrize(
    "refused", [lambda: 0, bytes(ITEM_BYTES_MAX + 1)], ids=["code", "size"]
)
def test_a_refused_item_does_not_affect_the_next(refused: object) -> None:
    pickler, before = ItemPickler(has_head=True), [Fraction(1, 2), "text"]
    items = [pickler.dump(item) for item in (before, [before, refused], before)]
    assert items.pop(1) is None
    assert load_items(items, pickler.head) == [before, before]


def test_a_class_that_the_receiver_lacks_fails_only_its_own_items(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    pickler = ItemPickler()
    values = [Fraction(1, 2), Decimal(2), 3, Decimal(4), Fraction(1, 5)]
    items = [whole(pickler, (0, (each,), {})) for each in values]
    monkeypatch.delattr("fractions.Fraction")
    assert [payload.load(each)[1][0] for each in items[1:4]] == values[1:4]
    for item in (items[0], items[4]):
        with pytest.raises(AttributeError, match="Fraction"):
            payload.load(item)


@pytest.mark.slow
@settings(max_examples=100, deadline=None, derandomize=True)
@given(st.lists(values, min_size=1, max_size=4), st.lists(st.integers(0, 3), max_size=8))
def test_calls_load_like_single_ones(different: list[Any], repeats: list[int]) -> None:
    arguments = [*different, *(different[place % len(different)] for place in repeats)]
    pickler = ItemPickler()
    items = [whole(pickler, (payload.PLAIN, (each,), {})) for each in arguments]
    calls = [*load_calls(items, 1)]
    for call, item in zip(calls, items[1:], strict=True):
        assert shape_of(call) == shape_of(payload.load(*payload_of(item))[1])
    behind_heads = []
    for head, run in series_of(ItemPickler(), [(payload.PLAIN, (k,), {}) for k in arguments]):
        if all(type(item) is bytes for item in run):
            pickles = Pickles.of(map(len, run), b"".join(run), head)
            assert [*pickles[1:]] == [head + item for item in run[1:]]
            behind_heads += load_calls(pickles, 0)
        else:
            behind_heads += load_calls([head + k if type(k) is bytes else k for k in run], 0)
    assert [*map(shape_of, behind_heads[1:])] == [*map(shape_of, calls)]


@pytest.mark.parametrize("padding", [0, 10_000, 100_000])
def test_a_class_that_only_the_last_item_has_is_noticed(padding: int) -> None:
    def last_call(last: object) -> Any:
        pickler = ItemPickler()
        arguments = [Fraction(1), Fraction(2), Fraction(3), last]
        items = [whole(pickler, (0, (each, bytes(padding)), {})) for each in arguments]
        return [*load_calls(items, 1)][-1]

    assert last_call(Reference("x")) is None  # `Runner` resolves it
    assert not last_call([np.zeros(2), Fraction(1)])[0][0].flags.writeable


def _stop() -> None:
    raise StopIteration


class Stopping:
    def __reduce__(self) -> tuple[object, ...]:
        return _stop, ()


@pytest.mark.parametrize("padding", [0, 10_000])
@pytest.mark.parametrize("place", [0, 3])
def test_stop_iteration_while_unpickling_shifts_no_item(padding: int, place: int) -> None:
    pickler = ItemPickler()
    pickler.dump((0, (Stopping(),) if place else (), {}))
    calls = [(0, (Stopping() if at == place else at, bytes(padding)), {}) for at in range(6)]
    items = [whole(pickler, call) for call in calls]
    loaded = [*load_calls(items, 0)]
    assert loaded[place] is None
    assert all(each in (None, call[1]) for each, call in zip(loaded, calls, strict=True))
    with pytest.raises((StopIteration, pickle.UnpicklingError)):
        load_items(items)


@pytest.mark.parametrize("name", ["float64", "float32", "int64", "int32", "bool_"])
def test_numbers_of_numpy_keep_type_and_value_without_the_pickler(name):
    kind, pickler = getattr(np, name), ItemPickler(has_head=True)
    if "float" in name:
        edges = [0.1, -0.0, np.nan, -np.inf, np.finfo(kind).max]
    else:
        edges = [0, 1] if name == "bool_" else [-1, np.iinfo(kind).min, np.iinfo(kind).max]
    numbers = [*map(kind, edges)]
    for value in [*numbers, *numbers, Fraction(1, 3), 2.5, *numbers, *numbers]:
        item = pickler.dump(value)
        for loaded in [
            payload.load(pickler.head + item),
            *load_items([item] * 2, pickler.head),
        ]:
            assert (type(loaded), repr(loaded)) == (type(value), repr(value))
    pickler._pickler = None
    assert pickler.dump(numbers[-1]) == item


@pytest.mark.parametrize("length", [2, 10_000])
def test_arrays_inside_an_array_of_objects_arrive_writable(length: int) -> None:
    ragged = np.array([np.ones(length), np.ones(length + 1)], dtype=object)
    (arrived,) = loaded_together([ragged])
    assert [(len(each), each.flags.writeable) for each in arrived] == [
        (length, True),
        (length + 1, True),
    ]
