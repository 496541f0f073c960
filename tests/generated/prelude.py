"""The beginning of each generated program. This file is run as text, and never imported."""

# ruff: noqa: F401 - the generated steps use these imports
import copy
import functools
import importlib
import itertools
import pathlib
import random
import time

import numpy as np
import pandas as pd
from scipy import sparse

import parallelz


class Box:
    def __init__(self, a, b):
        self.n, self.a, self.b = 0.0, a, b

    def version(self):
        return 0


class Model(Box):
    p = q = 0.0


def hold(value):
    return lambda: value


def first(a, b):
    return a


def default(v=0.0):
    return v


def make_cell(value=0.0):
    """Return two functions, which read and assign one variable of a closure."""

    def put(new):
        nonlocal value
        value = new

    return lambda: value, put


def is_data(value):
    """Return whether a value is mutable, so that its identity matters."""
    return not (isinstance(value, (int, float, str, tuple, type(None))) or callable(value))


def inside(value):
    """Return what a value holds, each after the suffix that reaches it. Long ones give four."""
    if hasattr(value, "version"):
        return [(".n", value.n), (".a", value.a), (".b", value.b)]
    if hasattr(value, "nnz"):
        return [(".data", value.data)]
    if isinstance(value, dict):
        keys = value if len(value) < 6 else [0, *itertools.islice(reversed(value), 3)]
        return [(f"[{key!r}]", value[key]) for key in keys]
    if isinstance(value, (list, tuple)):
        indices = range(len(value)) if len(value) < 6 else (0, -3, -2, -1)
        return [(f"[{index}]", value[index]) for index in indices]
    return [("()", value())] if callable(value) else []


def parts(name, value, depth=4):
    """Return a value and its parts, each after the expression that reaches it."""
    if not depth:
        return [(name, value)]
    inner = [parts(name + suffix, each, depth - 1) for suffix, each in inside(value)]
    return [(name, value), *itertools.chain(*inner)]


def summary(value):
    """Return a short literal that shows each edit of a value, but not those of its parts."""
    if hasattr(value, "iloc"):
        columns = zip(value.columns, value.values.T, strict=True)
        return [(label, summary(column)) for label, column in columns]
    if isinstance(value, (np.ndarray, bytearray)):
        return len(value), float(value[0]), float(np.sum(value))
    if isinstance(value, (dict, list, tuple, str)):
        first_key = isinstance(value, dict) and [*itertools.islice(value, 1)]
        return type(value).__name__, len(value), first_key
    if isinstance(value, (int, float)):
        return repr(value)
    return type(value).__name__, hasattr(value, "version") and value.version()


def are_linked(one, other):
    """Return whether two values are identical, or share memory."""
    a, b = (each.values if hasattr(each, "iloc") else each for each in (one, other))
    return one is other or (type(a) is type(b) is np.ndarray and np.shares_memory(a, b))


def look(**values):
    """Return the summaries of all parts, the linked pairs, and the read-only arrays."""
    found = [each for name, value in values.items() for each in parts(name, value)]
    pairs = itertools.combinations([each for each in found if is_data(each[1])], 2)
    links = [(one[0], other[0]) for one, other in pairs if are_linked(one[1], other[1])]
    arrays = [(name, value) for name, value in found if type(value) is np.ndarray]
    read_only = [name for name, array in arrays if not array.flags.writeable]
    return {name: summary(value) for name, value in found}, links, read_only


def show(results, **places):
    """Print what each task of a map saw, and then what the program sees. Return the values."""
    returned = {f"result{index}": value for index, (_, value) in enumerate(results)}
    print("SEEN", [seen for seen, _ in results] + [look(**returned, **places)], flush=True)
    return [value for _, value in results]


def attempt(run, may_be_refused):
    """Return what `run` returns or raises, in the form of a map's results, for `show`."""
    try:
        outcome = repr(run())
    except LookupError as error:
        outcome = f"LookupError{error.args}"
    except Exception as error:
        is_refusal = type(error).__name__ == "UnsafeMap" or "is read-only" in str(error)
        if not (may_be_refused and is_refusal):
            raise
        outcome = "refused"
    return [(({"outcome": outcome}, [], []), None)]


def poke(value, x, adds):
    """Add `x` to a number in a value, or store it there. Zero changes nothing."""
    if hasattr(value, "version"):
        value.n = value.n + x if adds else x or value.n
    elif hasattr(value, "iloc"):
        value.iloc[0, 0] = value.iloc[0, 0] + x if adds else x or value.iloc[0, 0]
    else:
        value[0] = value[0] + x if adds else x or value[0]


g0 = g1 = g2 = u = cell = 0.0
obj = Box(0.0, 0.0)
out = []
peek, put = make_cell()
