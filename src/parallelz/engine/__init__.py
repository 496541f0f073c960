"""The engine process: its main thread runs tasks, and a second thread handles control messages.

`process` starts a `supervisor`, which starts one `engine` for each core. Read `engine` first,
and then `tasks`. The main thread owns the ``bulk`` link, so a task and its result need no
switch of threads. The `io_thread` owns the ``control`` link, so it can cancel a running task.

The descriptors 1 and 2 of an engine lead to files in memory. Unlike pipes, these never block a
task that prints much, and they outlast a crash. An MPI rank has no supervisor to read them, so
its files are on disk, and the controller quotes them when it dies (`system.output.last_words`).

Supervisors claim slots and GPUs by locking parts of one file (`slots`), because several may
share a host without knowing of each other.
"""
