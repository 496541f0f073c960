"""Arrow's slices, texts in columns, pydantic's models, and objects that forward attributes."""

import dataclasses
import sys
import types

import pandas as pd
import polars as pl
import pyarrow as pa
import pytest
from helpers_projects import output_of

from parallelz.serialize import payload
from parallelz.serialize.fingerprints.values import ValueHasher

TABLE = pa.table({"n": range(20_000), "text": [f"row {k}" for k in range(20_000)]})


def hashed(value):
    hasher = ValueHasher(lambda code: f"<{getattr(code, '__name__', code)}>")
    return hasher.digest(value, "value"), hasher.texts


@pytest.mark.parametrize(
    "part",
    [
        TABLE.slice(100, 50),
        TABLE.to_batches(50)[2],
        TABLE["text"][100:150],
        TABLE["n"].chunk(0)[100:150],
        TABLE.replace_schema_metadata({"unit": "m"}).to_struct_array().chunk(0)[100:150],
    ],
    ids=lambda part: type(part).__name__,
)
def test_a_slice_of_arrow_data_travels_without_the_rest(part):
    pickled = payload.dump(part)
    assert pickled.nbytes < 5000
    assert payload.load(*pickled).equals(part)


def test_a_slice_of_string_views_arrives():
    part = pa.array([f"a rather long text {k}" for k in range(500)], pa.string_view())[5:9]
    assert payload.load(*payload.dump(part)).equals(part)


def test_the_key_of_a_batch_does_not_depend_on_other_rows():
    edited = TABLE.set_column(0, "n", pa.array([-1, *range(1, 20_000)]))
    before, after = ([hashed(k)[0] for k in t.to_batches(5000)] for t in (TABLE, edited))
    assert [a == b for a, b in zip(before, after, strict=True)] == [False, True, True, True]


@pytest.mark.parametrize(
    "make",
    [
        lambda names: pd.DataFrame({"path": names}),
        lambda names: pd.Series(names, dtype="category"),
        lambda names: pd.Series([1, 2], index=names),
        lambda names: pa.table({"path": names}),
        lambda names: pa.array(names).dictionary_encode(),
        lambda names: pa.array([{"paths": names}]),
        lambda names: pa.StructArray.from_arrays(
            [names, pa.array([2**62] * 2, "timestamp[s]")], "ab"
        ),
        lambda names: pl.DataFrame({"path": names, "n": [1, 2]}),
        lambda names: pl.Series(names, dtype=pl.Categorical),
        lambda names: pl.Series([{"paths": names}]),
    ],
)
def test_the_cache_sees_the_names_of_files_in_a_column(make):
    assert hashed(make(["a.dat", "b.dat"]))[1] >= {"a.dat", "b.dat"}


def test_a_module_of_a_class_of_its_own_travels_by_name(monkeypatch):
    class Backend(types.ModuleType):  # as `torch.backends.cudnn`
        pass

    monkeypatch.setitem(sys.modules, "some_backend", module := Backend("some_backend"))
    assert payload.load(*payload.dump([lambda: 1, module]))[1] is module


def test_the_missing_value_of_dataclasses_stays_itself():
    assert payload.load(*payload.dump([dataclasses.MISSING]))[0] is dataclasses.MISSING


@pytest.mark.process
@pytest.mark.slow
def test_objects_that_forward_attributes_are_items_and_results(tmp_path):
    script = """
        from types import SimpleNamespace as Space
        import parallelz
        class Record:
            def __init__(self, **values): self._values = values
            def __getattr__(self, name): return getattr(Space(**self._values), name)
        class Slim:
            __slots__ = ("_inner",)
            def __init__(self, inner): self._inner = inner
            def __getattr__(self, name): return getattr(self._inner, name)
        def f(a, b): return Record(x=a.x + b.real), Slim(a.x)
        for options in {}, {"context": "spawn"}, {"cache": "results"}, {"cache": "results"}:
            (a, b), = parallelz.map(f, [Record(x=1)], [Slim(2)], **options)
            print(a.x, b.real)
    """
    assert output_of(tmp_path, script).split() == ["3", "1"] * 4


@pytest.mark.process
@pytest.mark.slow
def test_models_may_name_later_ones_and_each_other(tmp_path):
    pytest.importorskip("pydantic")
    script = """
        import parallelz
        from pydantic import BaseModel
        class Broken(BaseModel):
            part: Unknown | None = None
        class Sample(BaseModel):
            batch: Batch | None = None
        class Batch(BaseModel):
            first: Sample | None = None
            size: int = 1
        def f(k):
            return Broken.__name__, Sample(batch={"size": k}).model_dump()["batch"]["size"]
        print(parallelz.map(f, ["2"], context="spawn"))
    """
    assert output_of(tmp_path, script) == "[('Broken', 2)]"
