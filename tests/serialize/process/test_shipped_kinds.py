"""Kinds of functions and data that need special care on their way to an engine."""

import functools
import math
import sys
from types import SimpleNamespace

import numpy as np
import pytest

pytestmark = pytest.mark.process


def program(code):
    names = {"__name__": "__main__"}
    exec(code, names)
    return names


@pytest.mark.parametrize(
    "definition",
    [
        "class Steps:\n @staticmethod\n def run(x): return {}\nstep = lambda x: Steps.run(x)",
        "class Steps:\n @classmethod\n def run(_, x): return {}\nstep = lambda x: Steps.run(x)",
        "def run(x): return {}\nsteps = dict(run=run)\nstep = lambda x: steps['run'](x)",
        "def run(x): return {}\nsteps = Box(run=run)\nstep = lambda x: steps.run(x)",
    ],
)
def test_results_that_a_redefined_helper_has_kept_are_forgotten(rc, definition):
    names = program("from types import SimpleNamespace as Box\nmemo = {}")
    for factor in (2, 3):
        exec(definition.format(f"memo.setdefault(x, x * {factor})"), names)
        assert rc[0].apply_sync(names["step"], 10) == 10 * factor


def test_a_generated_function_keeps_its_own_globals(lv):
    names = program("e = 0.3\ndef closest(x): return growth(x) * (1 - e)")
    names["growth"] = eval("lambda x: e * x", {"e": math.e})
    assert lv.apply_sync(names["closest"], 1.0) == names["closest"](1.0)


def test_a_generated_function_ignores_the_variables_of_engines(rc):
    rc[0]["scale"] = 100
    assert rc[0].apply_sync(eval("lambda: scale", {"scale": 2})) == 2
    scripts = {**vars(sys.modules["__main__"]), "scale": 3}
    assert rc[0].apply_sync(eval("lambda: scale", scripts)) == 3


def test_an_object_may_hold_a_method_of_a_view(lv):
    toolbox = SimpleNamespace(decode=functools.partial(int, base=2), map=lv.map_sync)
    assert toolbox.map(lambda genes: toolbox.decode(genes), ["101", "11"]) == [5, 3]
    assert lv.apply_sync(lambda given: given.decode("10"), toolbox) == 2
    with pytest.raises(AttributeError, match=r"LoadBalancedView\.map_sync was not sent"):
        lv.apply_sync(lambda: toolbox.map(abs, [1]))


@pytest.mark.parametrize(("dtype", "length"), [("f4", 1001), ("u1", 3)])
def test_tasks_write_to_a_mapped_file_of_any_size(lv, tmp_path, dtype, length):
    values = np.memmap(tmp_path / "values", dtype, "w+", shape=(length,))
    lv.apply_sync(lambda given: given.fill(7), values[1:])
    assert values.tolist() == [0] + [7] * (length - 1)


def test_a_compiled_function_is_not_unpickled_for_each_task():
    numba = pytest.importorskip("numba")
    from parallelz.serialize.by_value.captured import may_change

    square = numba.vectorize(lambda x: x * x)
    assert not may_change(square)
    assert not may_change(functools.partial(numba.njit(lambda x, y: x + y), 1))
    assert may_change(functools.partial(square, []))


def test_clear_frees_the_objects_that_came_with_functions(rc):
    names = program("seen = []\ndef count(): seen.append(1); return len(seen)")
    assert [rc[0].apply_sync(names["count"]) for _ in range(2)] == [1, 2]
    rc[0].clear(block=True)
    assert rc[0].apply_sync(names["count"]) == 1


def test_a_file_that_tasks_have_read_can_be_written_again(lv, tmp_path):
    pytest.importorskip("netCDF4")
    xarray = pytest.importorskip("xarray")
    for value in (1.0, 2.0):
        xarray.Dataset({"t": ("i", [value] * 2)}).to_netcdf(tmp_path / "t.nc", engine="netcdf4")
        with xarray.open_dataset(tmp_path / "t.nc") as dataset:
            assert (
                lv.map_sync(lambda i, given=dataset: float(given.t[i]), [0, 1]) == [value] * 2
            )


@pytest.mark.parametrize(
    ("value", "change"),
    [
        ("[1]", "Kind.A.value.append(2)"),
        ("1, [1]", "Kind.A.value[1].append(2)"),
        ("types.SimpleNamespace(x=1)", "Kind.A.value.x = 2"),
        ("Box()", "Kind.A.value.x = 2"),
        ("1, Box()", "Kind.A.value[1].x = 2"),
        ("[1]", "Kind.A.seen.append(2)"),
        ("[1]", "Kind.A.seen = 2"),
    ],
)
def test_a_change_in_the_member_of_an_enumeration_reaches_the_engines(rc, value, change):
    names = program(
        "import enum, types\nclass Box:\n def __repr__(self): return repr(vars(self))\n"
        " def __eq__(self, other): return type(other) is Box\n def __hash__(self): return 1\n"
        f"class Kind(enum.Enum):\n A = {value}\n def __init__(self, *_): self.seen = []\n"
        "def of(member): return repr((Kind(member.value).value, member.seen))\n"
        "def of_global(): return of(Kind.A)"
    )
    member, of, view = names["Kind"].A, names["of"], rc[0]
    for step in ("", change):
        exec(step, names)
        assert view.apply_sync(names["of_global"]) == of(member)
        assert view.map_sync(of, [member] * 3) == [of(member)] * 3
        assert view.apply_sync(lambda x: x, member) is member
