"""Workers write to the program's output and logs, and finish their work at the end."""

import atexit
import logging
import multiprocessing.util
import os
import pathlib
import subprocess
import sys
import threading
import warnings

from chosen_pool import Pool

logging.basicConfig(filename="run.log", level=logging.INFO, format="%(name)s %(message)s")
warnings.simplefilter("error", RuntimeWarning)
atexit.register(print, "the program exits")
multiprocessing.util.Finalize(None, print, ["the program's finalizer"], exitpriority=1)


def append(text):
    with pathlib.Path("ends.txt").open("a") as file:
        file.write(text)


def start():
    multiprocessing.util.Finalize(None, append, ["finalized\n"], exitpriority=1)


def write(number):
    print("text", number, flush=True)
    subprocess.run(["echo", "command"], check=True)
    sys.stdout.buffer.write(bytes([255, 216]))
    sys.stdout.flush()
    os.write(2, b"descriptor\n")
    logging.getLogger("fit").info("step %d", number)
    threading.Timer(0.2, pathlib.Path("saved").touch).start()
    try:
        warnings.warn("no convergence", RuntimeWarning, stacklevel=1)
    except RuntimeWarning:
        return "rejected"


print("buffered before the fork")
pool = Pool(1, start, maxtasksperchild=2)
result = pool.map_async(write, range(3), 1)
pool.close()
pool.join()
print(result.get(), result._number_left, pathlib.Path("saved").exists())
