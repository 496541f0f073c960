"""``python forms.py JOB FOLDER SYSTEM``: a loop over a lazy or cached map; prints its sum.

The system ``prepare`` writes the job's input into the folder.
"""

import functools
import hashlib
import itertools
import json
import math
import random
import sys
from collections import Counter
from pathlib import Path

FOLDER = Path(sys.argv[2] if __name__ == "__main__" else "")
SPECTRA = FOLDER / "spectra"
SPECTRUM_COUNT = 1000


def mean(line):
    event = json.loads(line)
    return event["station"], sum(event["values"]) / 4


def complexity(read):
    return len(Counter(read[k : k + 5] for k in range(len(read) - 5)))


def exponent(row):
    x, total = 0.1 + 0.8 * (row["start"] * 0.618 % 1), 0.0
    for _ in range(row["steps"]):
        x = 3.9 * x * (1 - x)
        total += math.log(abs(3.9 - 7.8 * x) + 1e-12)
    return total / row["steps"]


def attempt(k):
    return k if hashlib.pbkdf2_hmac("sha256", b"%d" % k, b"", 300)[0] == 0 else None


def peak(k):
    return max(map(float, (SPECTRA / f"{k}.txt").read_text().split()))


def prepare(job):
    rng = random.Random(0)
    if job == "lines":
        values = ([round(rng.random(), 3) for _ in range(4)] for _ in range(1000))
        events = [{"station": f"s{k % 97}", "values": each} for k, each in enumerate(values)]
        (FOLDER / "events.txt").write_text("".join(f"{json.dumps(k)}\n" for k in events) * 1000)
    elif job == "file":
        reads = ("".join(rng.choices("ACGT", k=600)) + "\n" for _ in range(1000))
        (FOLDER / "reads.txt").write_text("".join(reads) * 15)
    elif job == "folder":
        SPECTRA.mkdir()
        text = " ".join(f"{rng.random():.5f}" for _ in range(10_000))
        for k in range(SPECTRUM_COUNT):
            (SPECTRA / f"{k}.txt").write_text(f"{text} {k}")


def lines(run):
    with (FOLDER / "events.txt").open() as file:
        return sum(value for _, value in run(mean, file, chunksize=1000))


def reads(run):
    with (FOLDER / "reads.txt").open() as file:
        return sum(run(complexity, file))


def generator(run):
    return sum(run(exponent, ({"start": k, "steps": 1000 + k % 7 * 300} for k in range(6000))))


def endless(run):
    return sum(itertools.islice(filter(None, run(attempt, itertools.count())), 40))


def fits(run):
    import numpy as np

    return sum(
        each["slope"] for each in run(functools.partial(fit, np.arange(2000)), range(3000))
    )


def fit(steps, k):
    import numpy as np

    t = steps / 400
    y = np.sin(t * (1 + k / 1000)) + np.random.default_rng(k).normal(0, 0.1, len(t))
    return {"k": k, "slope": np.polyfit(t, y, 8)[-2]}


def field(k):
    import numpy as np

    return np.random.default_rng(k).normal(size=(1000, 500)).cumsum(axis=1)


def fields(run):
    return sum(float(each[-1, -1]) for each in run(field, range(200)))


def hit(run):
    rows = [{"start": k, "steps": 100_000} for k in range(100)]
    return sum(run(exponent, rows, cache=FOLDER / "cache", is_lazy=False))


def fill(run):
    rows = [{"start": k, "steps": 3000} for k in range(3000)]
    return sum(run(exponent, rows, cache="cache", is_lazy=False))


def small_maps(run):
    maps = ([{"start": 20 * k + j, "steps": 10_000} for j in range(20)] for k in range(20))
    return sum(sum(run(exponent, rows, cache="cache", is_lazy=False)) for rows in maps)


def folder(run):
    return sum(run(peak, range(SPECTRUM_COUNT), cache="cache"))


def with_loop(work, items, **_):
    return map(work, items)


def with_pool(work, items, chunksize=1):
    import multiprocessing

    with multiprocessing.get_context("fork").Pool(2) as pool:
        yield from pool.imap(work, items, chunksize)


def with_joblib(work, items, cache=None, **_):
    from joblib import Memory, Parallel, delayed

    if cache is None:
        return Parallel(2, return_as="generator")(map(delayed(work), items))
    cached = Memory(cache, verbose=0).cache(work)
    import multiprocessing

    return Parallel(2, backend=multiprocessing.get_context("fork"))(map(delayed(cached), items))


def with_parallelz(work, items, *, is_lazy=True, **options):
    import parallelz

    run = parallelz.imap if is_lazy else parallelz.map
    return run(work, items, n=2, progress=False, **options)


JOBS = {  # with their titles and their peers
    "lines": (lines, "a million lines, `chunksize=1000`", ["multiprocessing"]),
    "file": (reads, "15,000 lines of a file", ["multiprocessing", "joblib"]),
    "generator": (generator, "6,000 items of a generator", ["multiprocessing", "joblib"]),
    "endless": (endless, "a search in `itertools.count()`", ["multiprocessing"]),
    "range": (fits, "3,000 curve fits", ["multiprocessing"]),
    "large": (fields, "200 results of 4 MB", ["multiprocessing"]),
    "hit": (hit, "`map`: all 100 results are cached", ["joblib"]),
    "fill": (fill, "`map`: filling the cache with 3,000 results", ["joblib"]),
    "maps": (small_maps, "`map`: 20 cached maps of 20 items", ["joblib"]),
    "folder": (folder, "filling the cache from 1,000 files", ["joblib"]),
}
SYSTEMS = {
    "loop": with_loop,
    "multiprocessing": with_pool,
    "joblib": with_joblib,
    "parallelz": with_parallelz,
}

if __name__ == "__main__":
    if sys.argv[3] == "prepare":
        prepare(sys.argv[1])
    else:
        print(f"{JOBS[sys.argv[1]][0](SYSTEMS[sys.argv[3]]):.9g}")
