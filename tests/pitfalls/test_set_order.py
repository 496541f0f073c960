"""Which uses of sets may make a seeded map give other results in its next run."""

import linecache

import pytest

from parallelz.pitfalls import set_order

SCRIPT = """
import random
from collections import defaultdict
NAMES, NUMBERS, ROADS = {"a", "b"}, {1, 2}, {"a": {"b", "c"}}

def first(group): return next(iter(group))
def unique(words): return set(words)

class Model:
    def __init__(self): self.towns = frozenset("ab")
    def step(self): return [random.random() for _ in self.towns]

model = Model()
"""


@pytest.fixture
def place_in(monkeypatch):
    def place(body, item=1):
        text, names = f"{SCRIPT}def f(x): {body}\n", {"__name__": "__main__"}
        entry = (len(text), None, text.splitlines(keepends=True), "<sweep>")
        monkeypatch.setitem(linecache.cache, "<sweep>", entry)
        exec(compile(text, "<sweep>", "exec"), names)
        return set_order.place_of_ordered_use(names["f"], [(item,)])

    return place


@pytest.mark.parametrize(
    "body",
    [
        "return x in {'a', 'b'} or x not in NAMES",
        "seen = set(); seen.add(x); return [k for k in sorted(seen)]",
        "return len(set(x) & NAMES) / 2",
        "return [k for k in sorted({k.lower() for k in x})]",
        "return [*NUMBERS, *{1, 2}, *set(range(x))]",
    ],
)
def test_a_use_that_ignores_the_order_is_accepted(place_in, body):
    assert place_in(body) == ""


@pytest.mark.parametrize(
    ("body", "function"),
    [
        ("return random.choice(list(set(x)))", "f"),
        ("return [random.random() for k in {'a', 'b'}]", "f"),
        ("return {k for k in NAMES if random.random() < x}", "f"),
        ("return any(random.random() < x[k] for k in NAMES)", "f"),
        ("left = NAMES - {x}; return left.pop()", "f"),
        ("return [*ROADS[x]]", "f"),
        ("return [*(x.keys() & x)]", "f"),
        ("near = defaultdict(set); return list(near[x])", "f"),
        ("return max(NAMES, key=len)", "f"),
        ("return list(unique(x))", "unique"),
        ("return first(NAMES)", "f"),
        ("return model.step()", "step"),
    ],
)
def test_a_use_that_depends_on_the_order_is_found(place_in, body, function):
    assert place_in(body).startswith(f"{function} (line ")


def test_a_set_counts_as_an_item_unless_it_has_only_numbers(place_in):
    assert place_in("return list(x)", {"a", "b"})
    assert not place_in("return list(x)", {(1, 2), (3, 4)})


def test_the_other_settings_beside_a_set_do_not_count(place_in):
    settings = {"rate": 0.1, "towns": {"a", "b"}}
    assert place_in("return list(x['towns'])", settings)
    assert not place_in("return random.expovariate(x['rate'])", settings)
