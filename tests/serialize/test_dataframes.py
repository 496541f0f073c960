"""DataFrames and Series among the items of a map arrive as pandas' own pickles do."""

import pickle

import pytest

from parallelz.protocol.items import payload_of
from parallelz.serialize import payload
from parallelz.serialize.item_pickler import ItemPickler
from parallelz.serialize.preview import describe_value

np = pytest.importorskip("numpy")
pd = pytest.importorskip("pandas")


def sent(value, pickler=None):
    pickler = pickler or ItemPickler(has_head=True)
    item = pickler.dump(value)
    return pickler.head + item if type(item) is bytes else b"".join(item)


def with_attrs(data):
    data.attrs["unit"] = "m"
    return data


def frames(rows):
    numbers = np.arange(rows * 3.0).reshape(rows, 3)
    days = pd.date_range("2020-01-01", periods=rows, tz="UTC", name="day")
    plain = pd.DataFrame(numbers)
    return [
        plain,
        plain.T,
        plain.iloc[::-2, ::-1],
        plain.iloc[:0],
        plain[[2, 0, 0]],
        plain > 1,
        plain.astype("c8").rename_axis(index="row", columns="column"),
        pd.DataFrame(numbers, days, pd.MultiIndex.from_tuples([(0, "a"), (0, "b"), (1, "a")])),
        pd.DataFrame(numbers, pd.Index(days.to_pydatetime(), object), [(0, 1, 1), "b", None]),
        plain.astype({1: "i4"}),
        plain.astype("Float64"),
        plain.astype(str),
        plain.set_flags(allows_duplicate_labels=False),
        with_attrs(plain.copy()),
        pd.DataFrame(numbers, copy=False),
        plain.set_axis([*"abc"], axis=1),
        plain.set_axis([*"abd"], axis=1),
        plain.set_axis([*"abc"], axis=1).astype({"b": "i4"}),
        plain.set_axis([*"abc"], axis=1).rename_axis(columns="letter"),
        plain.set_axis([*"abc"], axis=1).T,
        *(plain.set_axis(pd.Index([*"abc"], kind), axis=1) for kind in (object, "string")),
        plain.set_axis(pd.Index(["a", "b", None], "string"), axis=1),
        plain.set_axis(range(1, rows + 1)),
    ]


@pytest.mark.parametrize("rows", [4, 3000])
def test_frames_and_their_columns_arrive_unchanged(rows):
    for frame in frames(rows):
        arrived, expected = payload.load(sent(frame)), pickle.loads(pickle.dumps(frame))
        pd.testing.assert_frame_equal(
            arrived, expected, check_index_type=True, check_exact=True
        )
        assert (arrived.attrs, type(arrived.columns)) == (frame.attrs, type(frame.columns))
        column = frame.iloc[:, 0]
        series = payload.load(*payload_of(sent(column)))
        pd.testing.assert_series_equal(series, column, check_index_type=True, check_exact=True)
        assert series.attrs == column.attrs


@pytest.mark.parametrize("rows", [3, 200, 1100])
def test_a_table_does_not_take_anything_from_those_before_it(rows):
    column = pd.Series(np.arange(float(rows * 2)))
    names = [None, "a", "b", 1, 1.0, True, (0, 3, 1)]
    tables = [*frames(rows), *map(column.rename, names), column.to_numpy()]
    expected = [seen(payload.load(sent(each))) for each in tables]
    for usual in tables:
        pickler = ItemPickler(has_head=True)
        for other, alone in zip(tables, expected, strict=True):
            for each in (usual, usual, usual):
                pickler.dump(each)
            assert seen(payload.load(sent(other, pickler))) == alone


def seen(table):
    if isinstance(table, np.ndarray):
        return table.tobytes(), table.flags.writeable
    axes = [(type(axis), repr(axis), repr(axis.dtype)) for axis in table.axes]
    name, values = repr(getattr(table, "name", "")), table.to_numpy().tolist()
    return axes, name, repr(table.dtypes), table.attrs, repr(table.flags), values


def test_an_axis_that_an_item_has_twice_stays_one_object():
    names = pd.Index(["a", "b"])
    frame = pd.DataFrame(np.eye(2), names.copy(), names)
    square, pickler = frame.copy(), ItemPickler(has_head=True)
    square.index = square.columns
    arrived, columns = payload.load(sent((frame, frame.columns)))
    assert arrived.columns is columns
    for each in [*[frame] * 4, *[square] * 4, frame]:  # pandas 3 separates them itself
        arrived, alone = payload.load(sent(each, pickler)), payload.load(sent(each))
        assert (arrived.index is arrived.columns) == (alone.index is alone.columns)


def test_a_watched_axis_is_noticed_after_tables_like_it():
    frames = [pd.DataFrame(np.eye(2), columns=["a", "b"]) for _ in range(5)]
    pickler = ItemPickler(watched={id(frames[-1].columns)})
    for frame in frames:
        assert not pickler.has_watched
        pickler.dump((payload.PLAIN, (frame,), {}))
    assert pickler.has_watched


def test_renaming_the_columns_of_one_item_changes_no_other():
    data = sent(pd.DataFrame([[1.0, 2.0]], columns=pd.Index(["a", "b"], object)))
    first = payload.load(data)
    first.columns.name = "letter"
    np.asarray(first.columns._data)[0] = "changed"
    second = payload.load(data)
    assert (first.columns[0], second.columns[0], second.columns.name) == ("changed", "a", None)


@pytest.mark.parametrize("rows", [4, 3000])
def test_a_frame_is_writable_and_shares_nothing_with_its_copy(rows):
    frame = pd.DataFrame(np.zeros((rows, 2)))
    first, again, view = payload.load(sent([frame, frame, frame[:]]))
    first.iloc[0, 0] = 1
    assert (first is again, first.iloc[0, 0], view.iloc[0, 0]) == (True, 1, 0)


def test_columns_keep_their_places_if_their_block_has_another_order():
    internals = pytest.importorskip("pandas.api.internals")
    blocks = [(np.arange(6.0).reshape(3, 2), np.array([2, 0, 1]))]
    frame = internals.create_dataframe_from_blocks(blocks, pd.RangeIndex(2), pd.Index([*"abc"]))
    assert payload.load(sent(frame))["a"].tolist() == [2, 3]


def test_the_history_names_them():
    assert (
        describe_value(sent([pd.DataFrame([[1]]), pd.Series([1])])) == "[<DataFrame>, <Series>]"
    )
