"""Objects that the arguments, closure and globals of a call share stay shared on an engine."""

import array
import copy
import functools
import gc
import random
import threading

import numpy as np
import pytest
from helpers_variants import extended

from parallelz import RemoteError, SerializationError, depend
from parallelz.serialize.by_value.captured import members_of
from parallelz.serialize.mutable_members import overlap

pytestmark = pytest.mark.process

LARGE = 200_000  # items of an array that is sent as a part
SIZES = pytest.mark.parametrize("size", [3, LARGE])

PROGRAM = """
import functools
import numpy as np

class Node:
    def call(self, function, *args):
        return function(self, *args)

def describe(*roots):
    # Equal for two graphs exactly if they have the same shape and content.
    numbers, lines, waiting = {}, [], list(roots)
    while waiting:
        each = waiting.pop()
        if isinstance(each, tuple):
            waiting += each
            continue
        # A bare array is a read-only view, so arrays count as the same if their memory is.
        key = each.ctypes.data if isinstance(each, np.ndarray) else id(each)
        is_new = key not in numbers
        lines.append((numbers.setdefault(key, len(numbers)), type(each).__name__))
        if is_new and isinstance(each, np.ndarray | bytearray):
            lines.append((len(each), int(each[0])))
        elif is_new:
            inside = vars(each) if isinstance(each, Node) else each
            lines.append(len(inside))
            waiting += inside.values() if isinstance(inside, dict) else inside
    return lines

def reader(names, carried):
    # Return a function that reads these global names, and spoils its arguments and closure.
    source = f'''
def make(carried):
    def task(*args):
        lines = describe(args, carried, ({"".join(name + "," for name in names)}))
        for each in (*args, *carried):
            if isinstance(each, list):
                each.append([])
        return lines
    return task'''
    exec(source, globals())
    return make(carried)

class Model:
    def __init__(self, size):
        self.weights = np.zeros(size)

class Optimizer:
    def __init__(self, model):
        self.model = model

    def step(self, rate):
        self.model.weights += rate

def train(model, optimizer, rate):
    optimizer.step(rate)
    return float(model.weights[0])

def train_global(optimizer, rate):
    return train(model, optimizer, rate)

def train_globals(rate):
    return train(model, optimizer, rate)

def evaluate():
    return float(model.weights[0])
"""


def program(code=""):
    names = {"__name__": "__main__"}
    exec(PROGRAM + code, names)
    return names


def learning(size, code=""):
    return program(f"model = Model({size})\noptimizer = Optimizer(model)\n{code}")


def random_objects(rng, node):
    """Return containers that refer to each other, and to small and large arrays."""
    leaves = [np.full(rng.choice([2, 5000, LARGE]), rng.randrange(99)) for _ in range(3)]
    leaves.append(bytearray(rng.choice([2, 20_000])))
    containers = [rng.choice([list, dict, node])() for _ in range(rng.randint(2, 7))]
    objects = leaves + containers
    for _ in range(rng.randint(0, 10)):
        connect(rng, objects)
    return objects


def connect(rng, objects):
    owner, item = rng.choice(objects[4:]), rng.choice(objects)
    item = (item,) if rng.random() < 0.2 else item
    if isinstance(owner, list):
        owner.append(item)
    else:
        (owner if isinstance(owner, dict) else vars(owner))[rng.choice("abc")] = item


@pytest.mark.parametrize("seed", [*range(8), *extended(*range(8, 40))])
def test_a_call_on_an_engine_sees_the_graph_that_a_deep_copy_has(rc, lv, seed):
    rng, names = random.Random(seed), program()
    objects = random_objects(rng, names["Node"])
    variables = {name: rng.choice(objects) for name in ("a", "b", "c", "d")}
    names.update(variables)
    for _ in range(6):  # what ran before must not matter
        read = rng.sample(sorted(variables), rng.randint(0, 3))
        carried = tuple(rng.choices(objects, k=rng.choice([0, 0, 1, 2])))
        args = tuple(rng.choices(objects, k=rng.randint(0, 3)))
        task = names["reader"](read, carried)
        expected = names["describe"](
            *copy.deepcopy((args, carried, tuple(variables[name] for name in read)))
        )
        way = rng.choice(["apply", "direct", "map", "partial"])
        if way == "map" and args:
            found = lv.map_sync(task, *([each] * 3 for each in args), chunksize=1)
        elif way == "partial":
            function = functools.partial(task, *args[:1])
            found = [rc[0].apply_sync(function, *args[1:]) for _ in range(2)]
        else:
            view = rc[0] if way == "direct" else lv
            found = [view.apply_sync(task, *args) for _ in range(3)]
        assert found == [expected] * len(found)
        if rng.random() < 0.3:
            connect(rng, objects)


@pytest.mark.parametrize("seed", [*range(3), *extended(*range(3, 30))])
def test_a_part_that_cannot_be_pickled_leaves_program_and_engine_whole(rc, lv, seed):
    rng, names, engine = random.Random(seed), program(), rc[0]
    pid = engine.apply_sync(lambda: __import__("os").getpid())
    objects = random_objects(rng, names["Node"])
    data = bytearray(20_000)
    buffers = [bytes(data), data, array.array("B", data), memoryview(data)[1:]]
    names["a"] = rng.choice(objects)
    task = names["reader"](["a"], ())
    for fail in (
        lambda args: lv.apply_sync(task, *args),
        lambda args: lv.map_sync(task, *([each] * 3 for each in args)),
        lambda args: lv.apply_sync(names["reader"](["a"], tuple(args))),
        lambda args: engine.push({"b": args}, block=True),
        lambda _: engine.apply_sync(
            lambda: [bytes(20_000), bytearray(20_000), (n for n in "a")]
        ),
    ):
        bad = rng.choice([threading.Lock(), (n for n in "ab")])
        args = [*rng.choices(objects, k=rng.randint(0, 3)), *rng.sample(buffers, 3)]
        args.insert(rng.randint(0, len(args)), rng.choice([bad, [bad], {"a": (bad,)}]))
        with pytest.raises((SerializationError, RemoteError), match="cannot pickle") as caught:
            fail(args)
        cycle = [caught.value, args]
        cycle.append(cycle)
        del caught, cycle
    gc.collect()
    engine.apply_sync(gc.collect)
    assert engine.apply_sync(lambda: __import__("os").getpid()) == pid
    assert lv.apply_sync(task, *objects) == names["describe"](tuple(objects), (), (names["a"],))


@SIZES
def test_each_task_trains_its_own_copy_of_the_model(lv, size):
    names = learning(size)
    model, optimizer, rates = names["model"], names["optimizer"], [1, 2, 3]
    assert lv.map_sync(names["train"], [model] * 3, [optimizer] * 3, rates) == rates
    assert lv.map_sync(names["train_global"], [optimizer] * 3, rates) == rates
    assert list(lv.imap(names["train_global"], [optimizer] * 3, rates)) == rates
    assert lv.map_sync(functools.partial(names["train_global"], optimizer), rates) == rates
    guarded = depend(lambda: True)(names["train_global"])
    assert lv.apply_sync(guarded, optimizer, lv.apply_async(abs, -4)) == 4


@SIZES
def test_global_values_stay_connected_whichever_was_read_first(rc, size):
    names, engine = learning(size), rc[0]
    assert engine.apply_sync(names["evaluate"]) == 0
    assert [engine.apply_sync(names["train_globals"], 1) for _ in range(2)] == [1, 2]
    assert engine.apply_sync(names["train_global"], names["optimizer"], 7) == 7
    assert engine.apply_sync(names["evaluate"]) == 2


@SIZES
def test_an_executor_keeps_objects_shared(rc, size):
    names = learning(size)
    model, optimizer, rates = names["model"], names["optimizer"], [1, 2, 3]
    with rc.executor() as executor:
        assert list(executor.map(names["train"], [model] * 3, [optimizer] * 3, rates)) == rates
        assert executor.submit(names["train_global"], optimizer, 5).result() == 5


@SIZES
def test_the_globals_of_a_function_among_the_arguments_count(lv, size):
    names = learning(size, "def then(callback): optimizer.step(2); return callback()")
    assert lv.apply_sync(names["then"], names["evaluate"]) == 2


def test_the_globals_of_the_methods_of_an_argument_count(lv):
    names = learning(3, "Optimizer.run = lambda self: train(model, self, 4)")
    assert [lv.apply_sync(lambda given: given.run(), names["optimizer"]) for _ in "ab"] == [
        4,
        4,
    ]


def test_the_globals_of_the_methods_of_items_count(lv):
    names = learning(3, "Optimizer.run = lambda self: train(model, self, 4)")
    assert lv.map_sync(lambda given: given.run(), [names["optimizer"]] * 3) == [4] * 3


def test_tasks_of_one_map_may_or_may_not_share_objects_with_their_function(lv):
    names = program("seen = []\ndef add(given): given.append(1); return len(seen)")
    items = [names["seen"] if n % 3 == 2 else [] for n in range(600)]
    assert lv.map_sync(names["add"], items, chunksize=1) == [0, 0, 1] * 200


def test_the_closure_of_a_helper_counts(rc):
    names = learning(3, "read = (lambda model: lambda: float(model.weights[0]))(model)")
    exec("task = (lambda given: lambda rate: given.step(rate) or read())(optimizer)", names)
    assert [rc[0].apply_sync(names["task"], rate) for rate in (1, 2)] == [1, 2]


@pytest.mark.usefixtures("long_maps")
def test_a_map_that_copies_much_for_each_task_says_so(lv, monkeypatch):
    monkeypatch.setattr("parallelz.client.wire.outgoing.call_pickler.COPIED_BYTES_MAX", 100)
    names = program(
        "rows = [[n] for n in range(20)]\ndef place(row): row.append(0); return rows.index(row)"
    )
    with pytest.warns(UserWarning, match="Pass indices"):
        assert lv.map_sync(names["place"], names["rows"]) == list(range(20))


ROWS = """
class Counted:
    def __reduce__(self):
        return (eval, ("__import__('uuid').uuid4().hex",))  # which tells the copies apart

def node(n):
    made = Node()
    made.n, made.inner = n, []
    return made

rows = [{make} for n in range(100)]
rows.append(Counted())
places = {{n: row for n, row in enumerate(rows)}}
"""


@pytest.fixture
def long_maps(monkeypatch):
    """Treat short maps over global items like long ones."""
    monkeypatch.setattr("parallelz.client.wire.outgoing.call_pickler.VALUE_BYTES_MAX", 1000)


@pytest.mark.usefixtures("long_maps")
@pytest.mark.parametrize("make", ["{'n': []}", "Node()", "np.full(3, n)"])
def test_tasks_that_only_read_a_global_list_use_one_copy_per_engine(rc, lv, make):
    names = program(
        ROWS.format(make=make) + "def look(row, n):"
        " return describe(row, rows[n], places[n]) == describe(row, row, row), rows[-1]"
    )
    found = lv.map_sync(names["look"], names["rows"][:-1], range(100), chunksize=1)
    assert all(is_same for is_same, _ in found)
    assert len({copy for _, copy in found}) <= len(rc.ids)


@pytest.mark.usefixtures("long_maps")
@pytest.mark.parametrize(
    ("body", "expected"),
    [
        ("row.n = -1; return sum(each.n < 0 for each in rows[:-1])", 1),
        ("rows.remove(row); return len(rows)", 100),
        ("row.inner += [0] * (row.n == 40); return len(rows[40].inner) - (row.n == 40)", 0),
        ("rows[90].inner += [0] * (row.n == 70); return len(row.inner)", 0),
    ],
)
def test_tasks_that_change_the_items_of_a_global_list_disturb_no_others(rc, body, expected):
    names = program(ROWS.format(make="node(n)") + f"def change(row): {body}")
    view = rc.load_balanced_view(targets=rc.ids[:1])
    assert view.map_sync(names["change"], names["rows"][:-1], chunksize=1) == [expected] * 100


@pytest.mark.usefixtures("long_maps")
@pytest.mark.parametrize("count", [3, 100])
def test_the_methods_of_items_may_read_their_global_list(lv, count):
    names = program(
        f"nodes = [Node() for _ in range({count})]\n"
        "Node.place = lambda self: nodes.index(self)\n"
        "def work(node): return node.place(), len(nodes)\n"
        "def last(): return nodes[-1].place()"
    )
    assert lv.apply_sync(names["last"]) == count - 1
    assert lv.map_sync(names["work"], names["nodes"]) == [(n, count) for n in range(count)]


def test_a_class_may_hold_the_objects_of_a_global_list(lv):
    names = program(
        "nodes = [Node(), Node()]\n"
        "Node.all = list(nodes)\n"
        "def are_same(): return nodes[1] is Node.all[1]"
    )
    assert lv.apply_sync(names["are_same"])


def test_an_executor_changes_an_array_in_its_global_list(rc):
    names = program(
        "arrays = [np.zeros(2), np.zeros(2)]\n"
        "def add(array): array += 1; return sum(each[0] for each in arrays)"
    )
    with rc.executor() as executor:
        assert list(executor.map(names["add"], names["arrays"])) == [1, 1]
        assert executor.submit(names["add"], names["arrays"][1]).result() == 1


@pytest.mark.usefixtures("long_maps")
def test_a_map_over_global_items_sees_what_tasks_have_prepared_elsewhere(rc, lv):
    names = program(
        ROWS.format(make="[n]") + "table = {}\n"
        "def prepare(): table['offset'] = 5\n"
        "def work(row): return rows.index(row) + table['offset']"
    )
    rc[:].apply_sync(names["prepare"])
    assert lv.map_sync(names["work"], names["rows"][:-1], chunksize=1) == list(range(5, 105))


@SIZES
@pytest.mark.parametrize("also", ["", "model, "])
def test_the_globals_of_a_method_and_of_the_function_stay_connected(rc, lv, size, also):
    names = learning(
        size,
        "Node.read = lambda self: float(model.weights[0])\n"
        f"def work(node): before = node.read(); {also}optimizer.step(2); "
        "return node.read() - before",
    )
    work, node = names["work"], names["Node"]()
    assert [view.apply_sync(work, node) for view in (lv, lv, rc[0])] == [2, 2, 2]
    assert lv.map_sync(work, [node] * 3) == [2, 2, 2]


def test_slices_of_a_table_do_not_count_as_shared():
    pandas = pytest.importorskip("pandas")
    table = pandas.DataFrame({"x": 1.5, "n": range(4)}, pandas.date_range("2020", periods=4))
    assert not overlap(members_of(table), members_of((table[:2], table.copy(), table["x"])))
    assert overlap(members_of(table), members_of([table]))


def test_what_a_task_has_prepared_survives_a_function_that_reads_a_part_of_it(rc):
    names = program(
        "options = {}\n"
        "cache = {'options': options}\n"
        "def prepare(): cache['table'] = 5\n"
        "def work(): return options is cache['options'], cache['table']"
    )
    rc[0].apply_sync(names["prepare"])
    assert rc[0].apply_sync(names["work"]) == (True, 5)


def test_an_object_that_is_replaced_by_an_equal_one_is_noticed(lv):
    names = learning(3, "def is_its(model): return optimizer.model is model")
    assert lv.apply_sync(names["is_its"], names["model"])
    other = names["optimizer"].model = names["Model"](3)
    assert lv.apply_sync(names["is_its"], other)
    assert not lv.apply_sync(names["is_its"], names["model"])


def test_cached_results_outlive_tasks_that_get_their_own_global_values(rc):
    names = program(
        "options = {}\n"
        "once = functools.cache(lambda: __import__('uuid').uuid4())\n"
        "def work(given): return given is options and once()"
    )
    first, second = (rc[0].apply_sync(names["work"], names["options"]) for _ in range(2))
    assert first
    assert first == second
