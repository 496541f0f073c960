"""The back end of `parallelz.map` and `imap` in which the program forks its workers itself.

These *bare forks* need no controller, supervisor, client or socket. `choice` says when a map
can do without those. `run` is the program's side of a whole map, and `lazy_run` of an `imap`.

The program prepares a `job` with the `task_data`, and its `crew` forks the `processes`. Each
`worker` takes its next task from the `dealer`, or for a lazy map from the `task_queue`, which
brings the `lazy_items`. Its `caller` runs that task. It leaves a result that is a number on the
`board`, which is shared memory, and appends any other to its `records`. The program reads these
while the workers run (`collector`), and keeps a `display` of the progress and of their
`output`. The `standby` looks after the workers, and forks their successors.

`failures` and `breakpoints` are imported only when something goes wrong, and `notebook` and
`widgets` only in a kernel.
"""
