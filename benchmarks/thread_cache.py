"""Compares ``cache=`` on threads with `joblib.Memory` and diskcache in a `ThreadPoolExecutor`.

    python -m benchmarks.thread_cache [--rounds 3] [--count 1000]

It prints the median milliseconds for each item of a first run, which stores the results, and of
a second one, which finds them. Each run is a new program, and its imports are not timed.
"""

from __future__ import annotations

import argparse
import importlib.util
import statistics
import subprocess
import sys
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor

import parallelz

THREAD_COUNT = 32
PACKAGES = {
    "map": "parallelz",
    "imap": "parallelz",
    "joblib.Memory": "joblib",
    "diskcache": "diskcache",
}


def ask(question: str) -> dict[str, object]:
    return {"question": question, "answer": "word " * 200, "tokens": 200}


def answers_of(system: str, questions: list[str], folder: str) -> list[object]:
    if system in ("map", "imap"):
        run = getattr(parallelz, system)
        options = {"context": "threads", "progress": False, "cache": folder}
        return list(run(ask, questions, n=THREAD_COUNT, **options))
    package = importlib.import_module(PACKAGES[system])
    if system == "diskcache":
        remembering = package.Cache(folder).memoize()(ask)
    else:
        remembering = package.Memory(folder, verbose=0).cache(ask)
    with ThreadPoolExecutor(THREAD_COUNT) as executor:
        return list(executor.map(remembering, questions))


def print_ms(system: str, count: int, folder: str) -> None:
    questions = [f"What is the meaning of {number}?" for number in range(count)]
    answers_of(system, ["What are your imports?"], f"{folder}/imports")
    began_s = time.perf_counter()
    answers = answers_of(system, questions, f"{folder}/answers")
    print((time.perf_counter() - began_s) / count * 1000)
    if answers != [*map(ask, questions)]:
        raise RuntimeError(f"{system} has given other results")


def two_runs_ms(system: str, count: int) -> list[float]:
    with tempfile.TemporaryDirectory() as folder:
        code = (
            f"import benchmarks.thread_cache as b; b.print_ms({system!r}, {count}, {folder!r})"
        )
        command = [sys.executable, "-c", code]
        runs = [subprocess.run(command, capture_output=True, check=True) for _ in range(2)]
    return [float(each.stdout) for each in runs]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--count", type=int, default=1000, help="and ten times as many")
    options = parser.parse_args()
    print("| ms for each item | items | storing | finding |\n|---|--:|--:|--:|")
    for system, package in PACKAGES.items():
        if importlib.util.find_spec(package) is None:
            continue
        for count in (options.count, 10 * options.count):
            rounds = [two_runs_ms(system, count) for _ in range(options.rounds)]
            storing, finding = map(statistics.median, zip(*rounds, strict=True))
            print(f"| {system} | {count:,} | {storing:.2f} | {finding:.3f} |", flush=True)


if __name__ == "__main__":
    main()
