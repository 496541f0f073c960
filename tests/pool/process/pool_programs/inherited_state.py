"""Workers have the script's globals, whatever they are, and all of its names."""

import collections
import csv
import dataclasses
import enum
import functools
import pickle
import sqlite3
import tempfile
import threading

from chosen_pool import Pool

MISSING = object()
lock = threading.Lock()
database = sqlite3.connect(":memory:")
database.execute("create table t as select 7 as x")
results = open("results.txt", "a")  # noqa: SIM115
temporary = tempfile.NamedTemporaryFile("w+")  # noqa: SIM115
writer = csv.writer(temporary)
settings = {"lock": threading.RLock(), "lines": (line for line in "ab"), "rate": 2}
words = {f"word{number}" for number in range(20)}
Point = collections.namedtuple("Point", "x y")


class Colour(enum.Enum):
    RED = 1


@dataclasses.dataclass
class Check:
    guard = threading.Lock()
    limit: int = 0

    @property
    def scaled(self):
        with self.guard:
            return self.limit * settings["rate"]


class IsEven(Check):
    pass


class RefusedError(Exception):
    pass


@functools.cache
def cached(number):
    return number


def use_handles(number):
    with lock, settings["lock"]:
        print(number, file=results, flush=True)
    writer.writerow([number])
    temporary.flush()
    return database.execute("select x from t").fetchone(), next(settings["lines"])


def use_names(name, default=MISSING):
    found = [kind.__name__ for kind in Check.__subclasses__()], eval(name).__name__
    return *found, default is MISSING, pickle.loads(STORED), cached.cache_info().currsize


def echo(value):
    return value, isinstance(value, Check) and value.scaled, list(words)


def refuse():
    raise RefusedError(Colour.RED)


cached(1)
STORED = pickle.dumps(Point(1, 2))
with Pool(1) as pool:
    print(pool.map(use_handles, [1, 2]), pool.apply(use_names, ["echo"]))
    values = [Check(3), IsEven(4), Colour.RED, Point(1, 2), Check, echo]
    for sent, (back, scaled, order) in zip(values, pool.map(echo, values, 1), strict=True):
        print(back == sent, type(back) is type(sent), scaled == 6, order == list(words))
    try:
        pool.apply(refuse)
    except RefusedError as error:
        print(error.args)
with open(temporary.name) as file:
    print(file.read())
