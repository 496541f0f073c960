"""What projects import to report their results, and to end a run midway.

A copy of this file lies in a folder named site-packages, so the cache does not look into it.
"""

import contextlib
import os
import signal
import time
from pathlib import Path


class PlannedError(Exception):
    pass


def tick():
    """Return the time, or end the run if this is the task that should."""
    # The file has the plan of the step, and then a dot for each task that has come here.
    with open(os.path.dirname(__file__) + "/trouble", "a+") as file:
        file.write(".")
        file.seek(0)
        kind, count, pid, dots = file.read().split(" ")
    if len(dots) == int(count):
        if kind == "error":
            raise PlannedError
        if kind == "ctrl-c":
            os.killpg(int(pid), signal.SIGINT)
        else:
            os.kill(int(pid), signal.SIGKILL)
    return time.time_ns()


def show(results):
    """Print the results of a map, with the text of each output file in place of its path."""
    rows = [dict(getattr(each, "found", each)) for each in results]
    for row in rows:
        if "out" in row:
            row["out"] = os.path.exists(row["out"]) and Path(row["out"]).read_text()
    print("\nGOT", rows, flush=True)


@contextlib.contextmanager
def report(name):
    print("\nMAP", name, flush=True)
    try:
        yield show
    except PlannedError:
        raise
    except Exception as error:  # noqa: BLE001 - it becomes the verdict
        print("\nFAILED", type(error).__name__, error)
        print(*getattr(error, "__notes__", ()), sep="\n", flush=True)
