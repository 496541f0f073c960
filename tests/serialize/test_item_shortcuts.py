"""The shortcuts for flat calls and for arrays give the same arguments as any other pickle."""

from __future__ import annotations

import collections
import copyreg
import dataclasses
import io
import pickle
from fractions import Fraction

import pytest
from hypothesis import given
from hypothesis import strategies as st

from parallelz.protocol.buffers import INLINE_BYTES_MAX
from parallelz.protocol.items import payload_of
from parallelz.protocol.slices import Pickles
from parallelz.serialize import item_pickler, payload
from parallelz.serialize.by_value.snapshot import Snapshot
from parallelz.serialize.item_loader import load_calls
from parallelz.serialize.item_pickler import ItemPickler
from parallelz.serialize.item_pickler import dump_flat as dump
from parallelz.serialize.reducers import dataframes
from parallelz.serialize.small_pickles import load_items


def items_of(values, pickler):
    return [
        pickler.head + pickled if isinstance(pickled, bytes) else memoryview(b"".join(pickled))
        for pickled in map(pickler.dump, values)
    ]


def seen(array):
    flags = (array.flags.writeable, array.flags.fnc)
    return type(array), array.dtype, array.dtype.metadata, array.shape, array.tolist(), flags


def calls_with(arguments):
    return [(payload.PLAIN, (each,), {}) for each in arguments]


@pytest.mark.parametrize(
    "arguments",
    [[1, 2.5, None, True, 10**30], ["", "\udc80é"], [(1, "a"), (), [0.5, None], {1: "a"}]],
)
def test_flat_calls_load_together_and_alone(arguments: list[object]) -> None:
    calls = calls_with(arguments)
    items = dump(calls)
    assert repr([*map(payload.load, items)]) == repr(calls)
    assert repr([*load_calls(items, 0)]) == repr([args for _, args, _ in calls])


@pytest.mark.parametrize(
    "argument",
    [
        {1: []},
        ([1],),
        ((1,),),
        Fraction(1),
        "x" * INLINE_BYTES_MAX,
        "x" * 100_000,
        (0.5,) * 2000,
    ],
    ids=["inner value", "inner list", "nested", "object", "string", "two parts", "long tuple"],
)
def test_calls_with_nested_or_large_arguments_are_not_flat(argument: object) -> None:
    assert dump([(payload.PLAIN, (argument,), {})]) is None
    assert dump([(payload.PLAIN, (), {"keyword": argument})]) is None


@pytest.mark.parametrize("dtype", ["f8", ">f4", "u1", "?", "c16", "e", "l", "M8[s]"])
@pytest.mark.parametrize("shape", [(), (0,), (1,), (5,), (40, 3), (INLINE_BYTES_MAX,)])
def test_rows_of_an_array_arrive_like_single_arrays(dtype: str, shape: tuple[int]) -> None:
    np = pytest.importorskip("numpy")
    matrix = np.random.default_rng(0).integers(0, 200, (6, *shape)).astype(dtype)
    matrix[:3] = 0  # as the numbers around the data
    for whole in (matrix, matrix[..., ::-1]):
        rows = [whole[number, ...] for number in range(6)]
        expected = [seen(payload.load(*payload.dump(row))) for row in rows]
        calls = load_calls(items_of(calls_with(rows), ItemPickler()), 0)
        assert [seen(args[0]) for args in calls] == expected
        results = items_of(rows, ItemPickler(has_head=True))
        assert [seen(payload.load(*payload_of(item))) for item in results] == expected


def test_an_array_takes_nothing_from_those_before_it() -> None:
    np = pytest.importorskip("numpy")
    first = np.arange(4.0).reshape(2, 2).copy()
    others = [first.T, first.astype("i8"), np.zeros(4), np.ma.array(first)]
    others.append(first.view(np.dtype("f8", metadata={"unit": "m"})))
    for other in others:
        pickler = ItemPickler()
        items_of(calls_with([first] * 4), pickler)
        (item,) = items_of(calls_with([other]), pickler)
        assert seen(payload.load(item)[1][0]) == seen(payload.load(*payload.dump(other)))
    seeded = (payload.SEEDED, (first,), {})
    assert payload.load(*items_of([seeded], ItemPickler()))[0] == payload.SEEDED
    pickler = ItemPickler(watched={id(first)})
    pickler.dump(*calls_with([first]))
    assert pickler.has_watched


@dataclasses.dataclass(frozen=True)
class Point:
    x: object = 1
    y: object = "a"


class Empty:
    pass


class Doubled(Point):
    def __setstate__(self, state):
        vars(self).update(state, x=2 * state["x"])


class Hidden(Point):
    def __getstate__(self):
        return {"x": "hidden"}


class Slotted(Point):
    __slots__ = ("z",)

    def __init__(self):
        object.__setattr__(self, "z", 5)


class Listed(list, Point):
    def __init__(self):
        self.append(5)


class Reduced(Point):
    def __reduce__(self):
        return Point, ("reduced",)


class Registered(Point):
    pass


@pytest.mark.parametrize(
    "kind", [Point, Empty, Doubled, Hidden, Slotted, Listed, Reduced, Registered, io.StringIO]
)
def test_objects_arrive_as_pickle_would_make_them(kind, monkeypatch):
    def described(call):
        (obj,) = call[1]
        return type(obj), obj.__reduce_ex__(4)[2:3], vars(obj), isinstance(obj, list) and [*obj]

    monkeypatch.setitem(copyreg.dispatch_table, Registered, lambda _: (Point, ("registered",)))
    calls, pickler = calls_with([kind() for _ in range(4)]), ItemPickler()
    items, flat = items_of(calls, pickler), dump(calls, pickler)
    assert (flat is not None) == (kind in (Point, Doubled))
    items += [pickler.head + each for each in flat or ()]
    expected = described(pickle.loads(pickle.dumps(calls[0])))
    assert [described(payload.load(each)) for each in items] == [expected] * len(items)


def test_only_objects_of_known_classes_with_simple_attributes_are_flat():
    watched = Point()
    pickler = ItemPickler(watched={id(watched)})
    items_of(calls_with([Point(), Point()]), pickler)
    assert dump(calls_with([Point(), Point(0.5, None)]), pickler) is not None
    for odd in (Point([]), Point("x" * 100_000), Point(Point()), Empty(), watched, 5):
        assert dump(calls_with([Point(), odd]), pickler) is None
    assert dump([(payload.PLAIN, (Point(),) * 2, {})], pickler) is None
    assert dump([(payload.PLAIN, (Point(),) * n, {}) for n in (2, 0)], pickler) is None


def with_state(state, kind=Point):
    obj = object.__new__(kind)
    object.__setattr__(obj, "__dict__", state)
    return obj


SHARED = [1]
OBJECTS = [
    *(Point(), Point(10**30, "\udc80"), Point(True, None), Doubled(), with_state({}, Doubled)),
    *(Point(SHARED, SHARED), Point(Point()), Point("x" * 3000), Point("x" * 100_000), Empty()),
    *(with_state({Fraction(1): 2}), with_state(collections.OrderedDict(x=1)), Hidden(), None),
]


@given(st.lists(st.tuples(st.sampled_from(OBJECTS), st.integers(1, 4)), max_size=6))
def test_results_that_are_objects_arrive_as_pickle_would_make_them(runs):
    def described(obj):
        state = getattr(obj, "__dict__", {})
        return type(obj), {**state}, type(state.get("x")) is list and obj.x is obj.y

    values = [obj for obj, count in runs for _ in range(count)]
    expected = [described(pickle.loads(pickle.dumps(each))) for each in values]
    items = items_of(values, ItemPickler(has_head=True))
    assert [described(payload.load(*payload_of(each))) for each in items] == expected
    if items and {*map(type, items)} == {bytes}:
        assert [*map(described, load_items(items))] == expected


def test_the_class_of_simple_objects_is_not_asked_again(monkeypatch):
    results, calls = ItemPickler(has_head=True), ItemPickler()
    items_of([Point()] * 2, results)
    items_of(calls_with([Point(), Doubled(), Point()]), calls)
    monkeypatch.setattr(item_pickler, "copyreg", None)
    (item,) = items_of([Point(2)], results)
    assert payload.load(item) == Point(2)
    flat = dump([(payload.BOUND, (Point(2),), {}), (payload.PLAIN, (Doubled(2),), {})], calls)
    assert [payload.load(calls.head + each) for each in flat] == [
        (payload.BOUND, (Point(2),), {}),
        (payload.PLAIN, (Doubled(4),), {}),
    ]


def test_an_object_whose_attributes_are_in_a_special_dictionary_is_not_flat():
    odd, pickler = Empty(), ItemPickler()
    odd.__dict__ = collections.defaultdict(lambda: 0, x=1)
    items_of(calls_with([Empty(), Empty()]), pickler)
    assert dump(calls_with([Empty(), odd]), pickler) is None


@pytest.mark.parametrize(
    "hook", [{"__getstate__": lambda: {"x": 2}}, {"__reduce_ex__": lambda _: (Point, (2,))}]
)
def test_a_hook_of_a_single_object_is_called(hook):
    vars(odd := Empty()).update(hook, x=1)
    items = items_of(calls_with([Empty(), odd]), ItemPickler())
    assert payload.load(items[-1])[1][0].x == 2


class LibraryMeta(type):
    """As that of pydantic's models."""


def test_a_class_with_the_metaclass_of_a_library_travels_once_and_is_never_stale():
    kind, sent = LibraryMeta("Model", (), {"__module__": "__main__"}), []
    for kind.size in (1, 1, 2):
        pickler = ItemPickler()
        assert pickler.dump((payload.PLAIN, (kind(),), {})) is not None
        sent += [each.data for each in pickler.classes.values()]
    assert sent[0] == sent[1] != sent[2]


def test_a_class_whose_metaclass_has_a_reducer_is_not_watched(monkeypatch):
    kind = LibraryMeta("Model", (), {"__module__": "__main__"})
    assert Snapshot(lambda: kind).is_complete
    monkeypatch.setitem(copyreg.dispatch_table, LibraryMeta, lambda _: (int, ()))
    assert not Snapshot(lambda: kind).is_complete  # the reducer may read anything


def test_a_tuple_that_a_call_has_twice_needs_a_memo():
    points = [(x, x + 1) for x in range(3)]
    assert dump([(payload.PLAIN, (each, each), {}) for each in points]) is None
    assert dump([(payload.PLAIN, (each, points[0]), {}) for each in points[1:]]) is not None


class Noisy:
    """Names no class when it is pickled, but prints when it is loaded."""

    def __reduce__(self):
        return print, ("loaded",)


@pytest.mark.parametrize("length", [3, INLINE_BYTES_MAX // 8])
def test_tables_are_loaded_ahead_and_the_code_of_users_is_not(length, monkeypatch, capsys):
    pd = pytest.importorskip("pandas")
    tables = [pd.Series(0.5 * n, range(length)) for n in range(8)]

    def calls_for(arguments):
        items = items_of(calls_with(arguments), ItemPickler())
        pickles = Pickles.of(map(len, items), memoryview(b"".join(items)))
        return load_calls(pickles, 2)  # those before it lack the prefix

    loaded, create = [], dataframes._axis
    monkeypatch.setattr(dataframes, "_axis", lambda *a: loaded.append(a) or create(*a))
    calls = calls_for(tables)
    assert next(calls)[0].equals(tables[2])
    assert len(loaded) == 6
    assert [args[0].iloc[-1] for args in calls] == [0.5 * n for n in range(3, 8)]
    calls = calls_for([(table, Noisy()) for table in tables])
    next(calls)
    assert capsys.readouterr().out == "loaded\n"


class Named:
    """Is pickled as the name `NAMED` in a module."""

    def __init__(self, module):
        self.__module__ = module

    def __reduce__(self):
        return "NAMED"


@pytest.mark.parametrize("module", ["__main__", "fractions"])
def test_a_name_that_cannot_be_imported_does_not_refuse_later_items(module, monkeypatch):
    named, pickler = Named(module), ItemPickler()
    monkeypatch.setattr("__main__.NAMED", named, raising=False)
    calls = calls_with([named, Fraction(1, 2), named, 3])
    items = [item and pickler.head + item for item in map(pickler.dump, calls)]
    assert items[::2] == [None, None]
    assert [*map(payload.load, items[1::2])] == calls[1::2]


@pytest.mark.parametrize("length", [3, INLINE_BYTES_MAX])
def test_an_item_loads_without_the_names_that_only_others_need(length, monkeypatch):
    np = pytest.importorskip("numpy")
    values = [Named("fractions"), "x" * length, np.ones(length)]
    with monkeypatch.context() as patch:
        patch.setattr("fractions.NAMED", values[0], raising=False)
        named, text, array = items_of(values, ItemPickler(has_head=True))
    assert payload.load(*payload_of(text)) == values[1]
    assert seen(payload.load(*payload_of(array))) == seen(
        payload.load(*payload.dump(values[2]))
    )
    with pytest.raises(AttributeError, match="NAMED"):
        payload.load(named)


def test_small_arrays_among_numbers_are_flat_and_arrive_like_any_others() -> None:
    np = pytest.importorskip("numpy")
    watched, square = np.ones(2), np.arange(4.0).reshape(2, 2).copy()
    pickler = ItemPickler(watched={id(watched)})
    items_of(calls_with([(0.5, np.ones(3)) for _ in range(3)]), pickler)
    arrays = [square, square.T, square[:, 0], np.zeros((), "?"), np.ones(0, "u1"), np.ones(999)]
    calls = calls_with([("a", each) for each in arrays])
    items = [pickler.head + each for each in dump(calls, pickler)]
    expected = [seen(payload.load(*payload.dump(each))) for each in arrays]
    assert [seen(args[0][1]) for args in load_calls(items, 0)] == expected
    others = [np.ones(INLINE_BYTES_MAX), np.array([[], 1], object), np.zeros(1, "M8[s]")]
    others += [watched, square, np.frombuffer(bytearray(8)), np.ma.array([1]), Point(), [1]]
    for other in others:
        assert dump(calls_with([(square, other)]), pickler) is None


def test_a_container_that_must_stay_one_object_is_not_flat() -> None:
    shared = [1]
    assert dump([(payload.PLAIN, (shared, [1]), {})]) is not None
    assert dump([(payload.PLAIN, (shared, shared), {})]) is None
    assert dump(calls_with([shared]), None, {id(shared)}) is None


def test_flat_numbers_of_numpy_keep_their_types() -> None:
    np = pytest.importorskip("numpy")
    calls = calls_with([(np.float64(0.1), 1), (np.int32(2), "a"), (np.float64("nan"), 0.5)])
    pickler = ItemPickler()
    items_of(calls, pickler)
    items = [pickler.head + each for each in dump(calls, pickler)]
    assert repr([*load_calls(items, 0)]) == repr([args for _, args, _ in calls])
    for unknown in (np.int64(1), np.float32(1)):
        assert dump(calls_with([unknown]), pickler) is None


def test_arrays_beside_numbers_of_numpy_need_no_search_when_they_arrive() -> None:
    np = pytest.importorskip("numpy")
    numbers = [
        np.float64(-0.0),
        np.float32(0.1),
        np.int64(2**62 + 1),
        np.complex128(1j),
        np.True_,
    ]
    for item in items_of(
        [{"fit": np.ones(2), "facts": numbers}] * 3, ItemPickler(has_head=True)
    ):
        result = pickle.loads(item)
        assert (result["fit"].flags.writeable, repr(result["facts"])) == (False, repr(numbers))


def test_small_results_keep_their_form_after_many_of_another() -> None:
    np = pytest.importorskip("numpy")
    table = np.arange(6.0).reshape(2, 3) + 0.5
    others = [
        table.T.copy("F"),
        table.copy("F"),
        table[::-1],
        table.ravel().copy(),
        table.view("i8").copy(),
        table.astype(">f8"),
        table.astype(np.dtype("f8", metadata={"unit": "m"})),
        table.copy().view(np.recarray),
        np.empty((0, 3)),
    ]
    values = [each for other in others for each in (table + 1, table + 2, table + 3, other)]
    alone = [payload.load(*items_of([each], ItemPickler(has_head=True))) for each in values]
    together = map(payload.load, items_of(values, ItemPickler(has_head=True)))
    assert [*map(seen, together)] == [*map(seen, alone)]


def test_data_that_also_occurs_elsewhere_in_a_pickle_stays_in_its_place() -> None:
    np = pytest.importorskip("numpy")
    numbers = [each for first in range(256) for each in (first, first, 7)]
    pickler, loaded = ItemPickler(has_head=True), []
    for number in numbers:
        pickler._array_type = None if number != 7 else pickler._array_type  # learn from each
        loaded += payload.load(*items_of([np.array([number], "u1")], pickler)).tolist()
    assert loaded == numbers


def test_small_results_of_one_form_skip_pickle(monkeypatch) -> None:
    np = pytest.importorskip("numpy")
    pickler, arrays = ItemPickler(has_head=True), [np.array([k, 0.1]) for k in range(1, 6)]
    items_of(arrays[:3], pickler)
    monkeypatch.setattr(pickler, "_pickler", None)
    loaded = map(payload.load, items_of(arrays[3:], pickler))
    assert [each.tolist() for each in loaded] == [[4, 0.1], [5, 0.1]]
