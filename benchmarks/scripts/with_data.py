"""``python with_data.py JOB SYSTEM``: one map whose data is in its arguments.

It prints the seconds of the call, the program's own CPU seconds, and the sum of the results.
"""

import functools
import itertools
import sys
import time

import numpy as np


def median(frame):
    return float(np.median(frame))


def trend(group):
    return np.polyfit(group.price, group.sold, 1)[0] + group.sold.median() + group.price.std()


def correlation(one, other):
    return abs(np.corrcoef(one, other)[0, 1])


def distance(graph, node):
    import networkx as nx

    return sum(nx.single_source_shortest_path_length(graph, node).values())


def score(start, weights):
    found = []
    for number in range(start, start + 20_000):
        found.append(weights[f"word{number}"])  # noqa: PERF401 - such code may change its data
    return sum(found)


def frames():
    return median, np.random.default_rng(0).random((1000, 400, 400))


def groups():
    import pandas as pd

    rng, count = np.random.default_rng(0), 2_000_000
    columns = {
        "shop": rng.integers(0, 4000, count),
        "sold": rng.random(count),
        "price": rng.random(count),
        "kind": rng.choice(["a", "bb"], count),
    }
    return trend, [group for _, group in pd.DataFrame(columns).groupby("shop")]


def pairs():
    series = np.random.default_rng(0).random((200, 10_000))
    return correlation, *zip(*itertools.combinations(series, 2), strict=True)


def new_graph():
    import networkx as nx

    return nx.barabasi_albert_graph(3000, 3, seed=1)


def repeated_graph():
    return distance, [new_graph()] * 1200, range(1200)


def bound_graph():
    return functools.partial(distance, new_graph()), range(1200)


def bound_dictionary():
    weights = {f"word{number}": number / 2 for number in range(200_000)}
    return functools.partial(score, weights=weights), range(500)


def with_pool(work, *sequences):
    import multiprocessing

    with multiprocessing.get_context("fork").Pool(2) as pool:
        return pool.starmap(work, zip(*sequences, strict=True))


def with_joblib(work, *sequences):
    from joblib import Parallel, delayed

    return Parallel(2)(delayed(work)(*row) for row in zip(*sequences, strict=True))


def with_map(work, *sequences, **options):
    import parallelz

    return parallelz.map(work, *sequences, n=2, progress=False, **options)


JOBS = {
    "frames": (frames, "1,000 frames of one array"),
    "groups": (groups, "4,000 groups of a table"),
    "pairs": (pairs, "all pairs of 200 series"),
    "repeated": (repeated_graph, "one graph in 1,200 items"),
    "graph": (bound_graph, "a graph in a `partial`"),
    "dictionary": (bound_dictionary, "200,000 words in a `partial`"),
}
SYSTEMS = {
    "loop": map,
    "multiprocessing": with_pool,
    "joblib": with_joblib,
    "map": with_map,
    "map, copy=False": functools.partial(with_map, copy=False),
    "spawn": functools.partial(with_map, context="spawn"),
    "spawn, copy=False": functools.partial(with_map, context="spawn", copy=False),
}

if __name__ == "__main__":
    job = JOBS[sys.argv[1]][0]()
    began_s, cpu_s = time.perf_counter(), time.process_time()
    total = sum(SYSTEMS[sys.argv[2]](*job))
    print(time.perf_counter() - began_s, time.process_time() - cpu_s, f"{total:.9g}")
