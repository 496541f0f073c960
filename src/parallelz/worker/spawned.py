"""The main module of a process that a task starts with `multiprocessing`'s spawn method.

Running it restores the user's functions and classes, which `spawning` has sent along.
"""

from parallelz.worker.spawning import fill

fill(globals())
