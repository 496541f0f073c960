"""Queues tasks (`workqueue`), runs them (`runner`) and sends their `results`.

`batch_runner` runs the items of a map, and writes each result to the crash log before the next
item starts. The engine sends many results from that log in one report: at the end of a batch,
after 4 MiB, and at the end of the period that the controller allows. An engine that was idle
also reports when half of its work is done, so that more work arrives in time
(`flush_interval`).

A task counts as a coroutine if its function returns one, so a wrapper around an ``async def``
needs no special case. The event loop runs in the main thread, and only during such a task
(`system.python.event_loop`).

An external program belongs to the task during which it started (`monitor`).
"""
