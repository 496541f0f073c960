"""Tasks see what an initializer does, also in workers that replace others."""

import functools
import multiprocessing

from chosen_pool import Pool


class Model:
    table = None

    def __init__(self):
        self.weight = self.calls = 0

    def load(self, weight):
        self.weight = weight
        Model.table = "loaded"

    def add(self, amount):
        self.calls += amount
        return self.calls


model, config, count = Model(), {}, 0


def configure(given, value):
    given["value"] = predict.offset = value


def predict(x):
    global count
    count += 1
    return model.weight * x, Model.table, config, getattr(predict, "offset", None), count


def name(_):
    return multiprocessing.current_process()._identity, multiprocessing.parent_process().name


with Pool(1, model.load, [10], maxtasksperchild=2) as pool:
    model.calls = Model.made = 5  # must not undo the initializer
    print(pool.map(predict, [1, 2, 3], 1), pool.map(model.add, [1, 1], 1))
with Pool(1, functools.partial(configure, config), [4]) as pool:
    print(pool.map(predict, [1, 2]), pool.apply(name, [0])[1])
    model.large = list(range(300_000))
    print(pool.map(model.add, [1, 1, 1], 1))
print(model.weight, config, count)
