"""The parent of a host's engines, which starts, limits and replaces them.

Read `supervisor` first. `worker.deadlock_watch` ends a forked worker whose threads all wait for
each other, and the supervisor replaces that worker.

The `fork_server` imports libraries once and forks the engines, which the supervisor then
adopts. Without it, each engine and each replacement would import numpy again. Engines import
for themselves where a shared import would mix their random numbers, thread limits or GPUs, or
would count against each one's `memory_limit` (`engine.preloading`).
"""
