"""The main module of processes that a task spawns; see `spawning`."""

from parallelz.engine.isolation.spawning import fill

fill(globals())
