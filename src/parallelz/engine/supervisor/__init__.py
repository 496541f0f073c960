"""The parent of a host's engines, which starts, limits and replaces them.

Read `supervisor` first. The `fork_server` imports libraries once and forks the engines, which
the supervisor then adopts. `worker.deadlock_watch` ends a forked worker whose threads all wait
for each other, and the supervisor replaces that worker.

Decisions:

* A *fork server* imports libraries once for all engines of a supervisor, and forks these
  engines (`fork_server`). Without it, each engine and each replacement would import numpy
  again. It is a process of its own, so that the supervisor survives an import that crashes.
  Engines import for themselves where a shared import would mix their random numbers, thread
  limits or GPUs, or would count against each one's `memory_limit` (`engine.preloading`).
"""
