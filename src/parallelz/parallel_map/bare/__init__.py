"""The back end of `parallelz.map` and `imap` in which the program forks its workers itself.

These *bare forks* need no controller, supervisor, client or socket. `choice` says when a map
can do without those. `run` is the program's side of a whole map, and `lazy_run` of an `imap`.

The program prepares a `job` with the `task_data`, and its `crew` forks the `processes`. Each
`worker` takes its next task from the `dealer`, or for a lazy map from the `task_queue`, which
brings the `lazy_items`. Its `caller` runs that task. It leaves a result that is a number on the
`board`, which is shared memory, and appends any other to its `records`. The program reads these
while the workers run (`collector`), and keeps a `display` of the progress and of their
`output`. The `standby`, an idle fork from the start of the map, looks after the workers and
forks their successors.

A worker begins in this order (`Worker._begin`):

1. It offers itself to the OOM killer, so that a lack of memory spares the program. It takes its
   output pipes, so that a failure of a later step can be explained.
2. It stops sharing the program's files and connections (`parallelz.worker.lifecycle`), and gets
   its own environment variables and random states. Later steps may run the user's code.
3. It installs what tasks may use: the namespace, logging, displays, breakpoints, ``Client()``
   and signals.
4. It takes the states with which it compares later: memory, directory, generators and imports.
   These come last, or the steps above would count as the work of a task.

`failures` and `breakpoints` are imported only when something goes wrong, and `notebook` and
`widgets` only in a kernel.

Decisions:

* Whatever a worker does at its start is paid again by each map. So the program finds the BLAS
  libraries before the fork, and repeats the imports that libraries made in the last map's
  workers (`late_imports`), up to the first one that could work differently in the program.
* Workers print to pipes, so they wait if the program cannot keep up. An idle shell holds copies
  of these pipes, and empties them if the program is killed, so that tasks can still print and
  save a checkpoint (`system.output.drain`).
"""
