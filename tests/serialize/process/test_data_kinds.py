"""Data of all kinds arrive equal and of the same type, by shared memory and by sockets."""

from __future__ import annotations

import array
import contextlib
import dataclasses
import functools
import io
import uuid
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any, NamedTuple

import psutil
import pytest

from parallelz import Client, Cluster, Reference, settings
from parallelz.protocol.buffers import size_of
from parallelz.serialize import payload

np = pytest.importorskip("numpy")

pytestmark = pytest.mark.process

SMALL = 12
LARGE = 140_000  # items; with 8 bytes each more than what goes by sockets on one host
GIB = 2**30

Made = Any
Make = Callable[[int], Made]


WAYS = ("small", "shared memory", "sockets")


@pytest.fixture(scope="module", params=WAYS)
def way(request: pytest.FixtureRequest) -> str:
    """Return how data go: inside envelopes, or large by one of two ways."""
    return str(request.param)


@pytest.fixture
def size(way: str) -> int:
    """Return how many items an object has."""
    return SMALL if way == "small" else LARGE


@pytest.fixture(scope="module")
def connect(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Callable[[str], Client]]:
    """Return what gives a client of two engines that share memory, or do not.

    What is small goes to the engines that share memory: they have imported the libraries.
    """
    with contextlib.ExitStack() as stack:

        @functools.cache
        def started(*, by_sockets: bool) -> Client:
            with pytest.MonkeyPatch.context() as patch:
                if by_sockets:
                    patch.setenv(settings.SHARED_MEMORY_VARIABLE, "0")
                profile_dir = tmp_path_factory.mktemp("profile")
                rc = stack.enter_context(Cluster(n=2, profile_dir=profile_dir))
            rc.load_balanced_view().apply_sync(abs, -1)
            rc.hub_history()  # the recorder, too, is there before the first test
            return rc

        yield lambda way: started(by_sockets=way == "sockets")


@pytest.fixture(scope="module")
def rc(way: str, connect: Callable[[str], Client]) -> Client:
    """Return a client of two engines to which data go in this way."""
    return connect(way)


# -- what is sent -------------------------------------------------------------------------


def floats(n: int) -> Made:
    return np.arange(n, dtype=float)


def structured(n: int) -> Made:
    made = np.zeros(n, dtype=[("x", "<f8"), ("name", "S3"), ("pair", ">i2", (2,))])
    made["x"], made["name"], made["pair"] = floats(n), b"abc", 7
    return made


ARRAYS: dict[str, Make] = {
    "contiguous": floats,
    "strided": lambda n: floats(2 * n)[::2],
    "reversed": lambda n: floats(n)[::-1],
    "broadcast": lambda n: np.broadcast_to(floats(4), (n, 4)),
    "Fortran order": lambda n: np.asfortranarray(floats(n).reshape(-1, 4)),
    "transposed": lambda n: floats(n).reshape(2, 2, -1).T,
    "zero-length": lambda n: np.empty((0, 3), dtype="i2"),
    "an axis of no length": lambda n: np.empty((n, 0, 2)),
    "object": lambda n: np.array([{"k": 1}, "text", None, 2.5] * (n // 4), dtype=object),
    "structured": structured,
    "record": lambda n: structured(n).view(np.recarray),
    "big-endian": lambda n: floats(n).astype(">f8"),
    "datetime64": lambda n: np.arange(n).astype("M8[ms]"),
    "timedelta64": lambda n: np.arange(n).astype("m8[us]"),
    "text": lambda n: floats(n).astype("U8"),
    "bool": lambda n: floats(n) > 3,
    "complex": lambda n: floats(n) + 1j,
    "masked": lambda n: np.ma.masked_less(floats(n), 4),
    "masked, with a fill value": lambda n: np.ma.array(floats(n), fill_value=-7),
}

BYTES: dict[str, Make] = {
    "bytes": lambda n: bytes(range(12)) * n,
    "bytearray": lambda n: bytearray(range(12)) * n,
    "array.array of floats": lambda n: array.array("d", range(n)),
    "array.array of integers": lambda n: array.array("H", [1, 2] * n),
    "memoryview": lambda n: memoryview(bytes(range(12)) * n),
    "memoryview of floats": lambda n: memoryview(array.array("d", range(n))),
    "memoryview, strided": lambda n: memoryview(array.array("d", range(2 * n)))[::2],
    "memoryview, two axes": lambda n: memoryview(floats(n).reshape(4, -1)),
    "memoryview, Fortran order": lambda n: memoryview(np.asfortranarray(np.ones((2, n)))),
    "memoryview of characters": lambda n: memoryview(bytes(8 * n)).cast("c"),
    "memoryview, big-endian": lambda n: memoryview(floats(n).astype(">f8")),
    "memoryview of structures": lambda n: memoryview(structured(n)),
    "memoryview of complex numbers": lambda n: memoryview(floats(n) + 1j),
}


def arrow_table(n: int) -> Made:
    pa = pytest.importorskip("pyarrow")
    return pa.table({"i": np.arange(n), "s": ["é"] * n, "none": [None, 1.5] * (n // 2)})


def arrow_array(n: int) -> Made:
    return pytest.importorskip("pyarrow").array([1, None, 3] * n)


def frame(n: int) -> Made:
    pd = pytest.importorskip("pandas")
    made = pd.DataFrame(
        {
            "x": floats(n),
            "kind": pd.Categorical(["a", "b"] * (n // 2)),
            "when": pd.date_range("2020", periods=n, freq="s", tz="Europe/Rome"),
            "maybe": pd.array([1, None] * (n // 2), dtype="Int64"),
        },
        index=pd.Index(floats(n) / 2, name="half"),
    )
    made.attrs["unit"] = "m"
    return made


def polars_frame(n: int) -> Made:
    return pytest.importorskip("polars").DataFrame({"x": floats(n), "s": ["é"] * n})


TABLES: dict[str, Make] = {
    "frame of polars": polars_frame,
    "series of polars": lambda n: polars_frame(n)["s"],
    "labelled array": lambda n: data_array(n),
    "arrow table": arrow_table,
    "arrow table, sliced": lambda n: arrow_table(2 * n).slice(3, n),
    "arrow batch": lambda n: arrow_table(n).to_batches()[0],
    "arrow array": arrow_array,
    "arrow array of a dictionary": lambda n: arrow_array(n).dictionary_encode(),
    "arrow chunks": lambda n: arrow_table(n)["none"],
    "frame": frame,
    "frame of one block": lambda n: frame(n)[["x"]].reset_index(drop=True),
    "frame with two indices": lambda n: frame(n).set_index("kind", append=True),
    "frame without rows": lambda n: frame(n).iloc[:0],
    "series": lambda n: frame(n)["x"],
    "series of times": lambda n: frame(n)["when"],
    "series of text": lambda n: frame(n)["x"].iloc[:100].astype("str"),
    "index": lambda n: frame(n).index,
    "index of times": lambda n: frame(n).set_index("when").index,
}

WITHOUT_LENGTH: dict[str, Make] = {
    "no axes": lambda n: np.array(3.5),
    "a number of numpy": lambda n: np.float32(2.5),
    "a time of numpy": lambda n: np.datetime64("2020-01-01", "ns"),
    "memoryview, no axes": lambda n: memoryview(np.array(3.5)),
    "memoryview, an axis of no length": lambda n: memoryview(np.empty((0, 3))),
    "arrow buffer": lambda n: pytest.importorskip("pyarrow").py_buffer(bytes(8 * n)),
}

JOINED = {
    **ARRAYS,
    **TABLES,
    **{name: make for name, make in BYTES.items() if name.startswith("array.array")},
}


def assert_same(arrived: Made, sent: Made, *, order: bool = True) -> None:
    """Check the type, all that belongs to it, and the values."""
    assert type(arrived) is type(sent)
    match type(sent).__module__.partition(".")[0], sent:
        case "numpy", np.ma.MaskedArray():
            np.testing.assert_array_equal(arrived.mask, sent.mask)
            np.testing.assert_array_equal(arrived.filled(0), sent.filled(0), strict=True)
            assert arrived.fill_value == sent.fill_value
        case "numpy", _:
            np.testing.assert_array_equal(arrived, sent, strict=True)
            assert arrived.dtype == sent.dtype
            if order and sent.flags.forc:
                assert arrived.flags.f_contiguous == sent.flags.f_contiguous
        case "pandas", _:
            assert arrived.equals(sent)
            for fact in ("dtype", "dtypes", "name", "names", "attrs"):
                assert np.all(getattr(arrived, fact, None) == getattr(sent, fact, None))
            if not isinstance(sent, pytest.importorskip("pandas").Index):
                assert arrived.index.dtype == sent.index.dtype
                assert arrived.index.names == sent.index.names
        case "polars", _:
            assert arrived.equals(sent)
        case "xarray", _:
            assert arrived.identical(sent)
        case "builtins", memoryview():
            assert (arrived.format, arrived.shape) == (sent.format, sent.shape)
            assert arrived.tobytes() == sent.tobytes()
        case _:
            assert arrived == sent


def all_kinds(kinds: dict[str, Make]) -> pytest.MarkDecorator:
    return pytest.mark.parametrize("make", kinds.values(), ids=kinds)


SLOW_TO_IMPORT = {"scaler", "pipeline", "model", "spline", "figure"}


def all_ways(name: str, values: dict[str, Any], by_sockets: set[str]) -> pytest.MarkDecorator:
    """Combine all ways and values; by default, only some values go by sockets.

    The others would make the second cluster import every library again.
    """
    long = {("sockets", key) for key in values.keys() - by_sockets}
    long |= {(way, key) for way in WAYS for key in SLOW_TO_IMPORT}
    combinations = [
        pytest.param(
            *(way, value),
            id=f"{way}-{key}",
            marks=pytest.mark.extended if (way, key) in long else (),
        )
        for way in WAYS
        for key, value in values.items()
    ]
    return pytest.mark.parametrize(("way", name), combinations, indirect=["way"])


# -- how it is sent -----------------------------------------------------------------------


@all_ways("make", ARRAYS | BYTES | TABLES | WITHOUT_LENGTH, {*ARRAYS, *BYTES, "frame"})
def test_arguments_results_and_what_is_pushed_and_pulled_arrive_as_they_were(
    rc: Client, make: Make, size: int
) -> None:
    sent = make(size)
    plain, inner = rc[0].apply_sync(
        lambda plain, *, named: (plain, {"inner": named[0]}), sent, named=[sent]
    )
    assert_same(plain, sent)
    assert_same(inner["inner"], sent)
    rc[:].push({"thing": sent}, block=True)
    for pulled in rc[:].pull("thing", block=True):
        assert_same(pulled, sent)


@pytest.mark.parametrize(
    ("way", "dist"),
    [("small", "b"), ("small", "r"), ("shared memory", "b")],
    indirect=["way"],
)
@all_kinds(JOINED)
def test_what_is_scattered_is_gathered_as_it_was(
    rc: Client, make: Make, size: int, dist: str
) -> None:
    sent = make(size)
    if make is ARRAYS["big-endian"] and dist == "r":
        sent = sent.astype(float)  # numpy itself pickles every other item so
    rc[:].scatter("thing", sent, dist=dist, block=True)
    assert_same(rc[:].gather("thing", dist=dist, block=True), sent, order=False)


@all_kinds(
    {"bytes": BYTES["bytes"], "bytearray": BYTES["bytearray"], "views": BYTES["memoryview"]}
)
def test_bytes_that_are_scattered_are_gathered_as_a_list_of_their_parts(
    rc: Client, make: Make, size: int
) -> None:
    sent = make(size)
    rc[:].scatter("thing", sent, block=True)
    half = len(sent) // 2
    assert rc[:].gather("thing", block=True) == [sent[:half], sent[half:]]


@all_kinds({"frame": TABLES["frame of one block"], "series": TABLES["series"]})
def test_a_parallel_function_of_a_frame_gives_a_frame(
    rc: Client, make: Make, size: int
) -> None:
    sent = make(size)
    doubled = rc[:].parallel(block=True)(lambda part: 2 * part)
    assert_same(doubled(sent), 2 * sent)


# -- what can be changed ------------------------------------------------------------------


@dataclasses.dataclass
class Signal:
    samples: Any
    unit: str = "V"


class Kind(NamedTuple):
    """A kind of data in the table below."""

    make: Make
    change: Callable[[Made], object]  # raises ValueError if it cannot be changed
    look: Callable[[Made], float]  # returns something else after a change
    is_copied: bool = False  # by pickle, on the way out
    item_bytes: int = 8


def sparse(n: int) -> Made:
    return pytest.importorskip("scipy.sparse").eye(n, format="csr")


def fitted(n: int) -> Made:
    linear_model = pytest.importorskip("sklearn.linear_model")
    return linear_model.SGDRegressor(random_state=1).partial_fit(np.eye(2, n), [1, 2])


def learn(model: Made) -> None:
    model.partial_fit(np.eye(2, len(model.coef_)), [5, 5])


def drawn(n: int) -> Made:
    figure = pytest.importorskip("matplotlib.figure").Figure()
    figure.add_subplot().plot(floats(n))
    return figure


def draw_other(figure: Made) -> None:
    figure.axes[0].lines[0].get_ydata(orig=False)[0] = 7
    figure.savefig(io.BytesIO(), dpi=20)


def dataset(n: int) -> Made:
    return pytest.importorskip("xarray").Dataset({"x": ("t", floats(n))}, {"t": floats(n)})


def data_array(n: int) -> Made:
    times = np.arange(n).astype("M8[s]").astype("M8[ns]")
    return pytest.importorskip("xarray").DataArray(floats(n), dims="t", coords={"t": times})


def spline(n: int) -> Made:
    interpolate = pytest.importorskip("scipy.interpolate")
    return interpolate.make_interp_spline(floats(n), floats(n), k=1)


def scaler(n: int) -> Made:
    preprocessing = pytest.importorskip("sklearn.preprocessing")
    return preprocessing.StandardScaler().partial_fit(np.eye(2, n))


def pipeline(n: int) -> Made:
    made = pytest.importorskip("sklearn.pipeline").make_pipeline(scaler(n), fitted(n))
    assert made.predict(np.eye(2, n)).shape == (2,)
    return made


def set_first(items: Made) -> None:
    items[0] = 7


KINDS: dict[str, Kind] = {
    "masked array": Kind(
        lambda n: np.ma.masked_less(floats(n), 4), set_first, lambda m: m.filled(-1)[0]
    ),
    "record array": Kind(ARRAYS["record"], lambda r: set_first(r.x), lambda r: r.x[0]),
    "categories": Kind(
        lambda n: frame(n)["kind"].astype(str).astype("category"),
        lambda made: made.iloc.__setitem__(0, "b"),
        lambda made: made.cat.codes.iloc[0],
        item_bytes=1,
    ),
    "text": Kind(
        lambda n: frame(n)["kind"].astype("str"),
        lambda made: made.iloc.__setitem__(0, "longer"),
        lambda made: len(made.iloc[0]),
        item_bytes=1,
    ),
    "frame of one kind": Kind(
        lambda n: frame(n)[["x"]].reset_index(drop=True) * 2,
        lambda made: made.__setitem__("y", made.pop("x") + 1),
        lambda made: made.iloc[0, 0],
    ),
    "data array": Kind(data_array, lambda d: set_first(d), lambda d: float(d[0])),
    "spline": Kind(spline, lambda s: set_first(s.c), lambda s: float(s(0))),
    "scaler": Kind(
        scaler, lambda s: s.partial_fit(np.ones((2, len(s.mean_)))), lambda s: s.mean_.sum()
    ),
    "pipeline": Kind(pipeline, lambda p: learn(p[-1]), lambda p: p[-1].coef_.sum()),
    "sparse coordinates": Kind(
        lambda n: sparse(n).tocoo(), lambda m: set_first(m.data), lambda m: m.sum()
    ),
    "frame": Kind(
        lambda n: frame(n)[["x", "maybe"]].reset_index(drop=True),
        lambda made: made.loc.__setitem__((0, "x"), 7),
        lambda made: made["x"][0],
    ),
    "series": Kind(lambda n: frame(n)["x"], lambda s: set_first(s.iloc), lambda s: s.iloc[0]),
    "series of times": Kind(
        lambda n: frame(n)["when"],
        lambda made: set_first_to_second(made.iloc),
        lambda made: made.iloc[0].second,
    ),
    "sparse matrix": Kind(sparse, lambda m: set_first(m.data), lambda m: m.sum()),
    "model": Kind(fitted, learn, lambda model: model.coef_.sum()),
    "figure": Kind(drawn, draw_other, lambda f: f.axes[0].lines[0].get_ydata(orig=False)[0]),
    "data set": Kind(dataset, lambda d: set_first(d["x"]), lambda d: float(d["x"][0])),
    "data class": Kind(
        lambda n: Signal(floats(n)), lambda s: set_first(s.samples), lambda s: s.samples[0]
    ),
    "list": Kind(lambda n: list(range(n)), set_first, lambda items: items[0], is_copied=True),
    "bytearray": Kind(BYTES["bytearray"], set_first, lambda data: data[0]),
}

FIXED: dict[str, Kind] = {
    "array of objects": Kind(ARRAYS["object"], set_first, lambda a: a[0] == 7, is_copied=True),
    "array": Kind(floats, set_first, lambda array: array[0]),
    "times": Kind(ARRAYS["datetime64"], set_first, lambda array: array[0].astype(int)),
    "items of a list": Kind(
        lambda n: [floats(n)], lambda items: set_first(items[0]), lambda items: items[0][0]
    ),
}


def set_first_to_second(items: Made) -> None:
    items[0] = items[1]


def change_and_look(kind: Kind, made: Made) -> float:
    kind.change(made)
    return float(kind.look(made))


def reader_of(thing: Made) -> Callable[..., Made]:
    """Return a function as typed in by a user, who has such a thing."""
    main: dict[str, Any] = {"__name__": "__main__", "own_thing": thing}
    exec("def read(f, *args): return f(*args, own_thing)", main)
    read: Callable[..., Made] = main["read"]
    return read


@all_ways(
    "name", {name: name for name in KINDS}, {"masked array", "frame", "data class", "list"}
)
def test_what_is_no_bare_array_can_be_changed_by_whoever_got_it(
    rc: Client, name: str, size: int
) -> None:
    kind = KINDS[name]
    sent = kind.make(size)
    before = float(kind.look(sent))
    after = change_and_look(kind, kind.make(size))
    assert after != before
    engines = rc[:]
    # As an argument and as a global value: each engine changes its own, and nobody else's.
    assert engines.apply_sync(change_and_look, kind, sent) == [after] * 2
    assert engines.apply_sync(reader_of(sent), change_and_look, kind) == [after] * 2
    assert kind.look(sent) == before
    # As a result, of which the engine keeps its own.
    engines["thing"] = sent
    for _ in range(2):
        got = rc[0].apply_sync(lambda thing: thing, Reference("thing"))
        assert float(kind.look(got)) == before
        assert change_and_look(kind, got) == after


@pytest.mark.parametrize("name", FIXED)
def test_a_bare_array_is_read_only_for_whoever_got_it(rc: Client, name: str, size: int) -> None:
    kind = FIXED[name]
    sent = kind.make(size)
    for call in (
        lambda: rc[0].apply_sync(change_and_look, kind, sent),
        lambda: rc[0].apply_sync(reader_of(sent), change_and_look, kind),
        lambda: kind.change(rc[0].apply_sync(kind.make, size)),
    ):
        with pytest.raises(ValueError, match="read-only"):
            call()


@pytest.mark.parametrize("name", [*KINDS, *FIXED])
def test_the_memory_of_large_data_is_sent_as_it_lies(name: str) -> None:
    kind = (KINDS | FIXED)[name]
    sent = payload.dump([kind.make(LARGE)])
    pickled = sent.data or sent.buffers[0]
    assert (size_of(pickled) > LARGE) == kind.is_copied
    assert sent.nbytes >= LARGE * (2 if kind.is_copied else kind.item_bytes)


def test_large_global_data_is_sent_once_to_each_engine(rc: Client, size: int) -> None:
    thing = Arrival(floats(size))
    lv = rc.load_balanced_view()
    seen = set()
    for number in range(3):
        main: dict[str, Any] = {"__name__": "__main__", "arrival": thing, "number": number}
        exec("def f(i): return i + number, arrival.id", main)
        seen |= {arrival for _, arrival in lv.map_sync(main["f"], range(8))}
    assert len(seen) <= (2 if size == LARGE else 6)


class Arrival:
    """Gets an id of its own wherever it arrives."""

    def __init__(self, data: Made) -> None:
        self.data = data
        self.id = ""

    def __setstate__(self, state: dict[str, Any]) -> None:
        self.data = state["data"]
        self.id = uuid.uuid4().hex


def free_bytes() -> int:
    """Return how much memory there is, also for a container."""
    free = int(psutil.virtual_memory().available)
    limit = Path("/sys/fs/cgroup/memory.max")
    text = limit.read_text().strip() if limit.exists() else "max"
    return free if text == "max" else min(free, int(text))


@pytest.mark.slow
@pytest.mark.service
# By sockets the controller is busy with it for so long that nothing is recorded meanwhile.
@pytest.mark.filterwarnings("ignore:history")
@pytest.mark.parametrize("way", ["shared memory", "sockets"], indirect=True)
def test_an_object_of_three_gigabytes_goes_there_and_back(rc: Client) -> None:
    if free_bytes() < 16 * GIB:
        pytest.skip("needs 16 GiB of free memory")
    sent = np.arange(3 * GIB // 8)
    arrived = rc[0].apply_sync(lambda array: array, sent)
    assert arrived.nbytes == 3 * GIB
    assert (arrived[:: 2**20] == sent[:: 2**20]).all()
    assert arrived[-1] == sent[-1]
