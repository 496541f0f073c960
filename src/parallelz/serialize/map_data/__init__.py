"""Brings the data of `parallelz.map` to its tasks without pickling it for each of them.

A *row* has the arguments of one item. If the workers are forks, they have the rows already, so
the client sends only their numbers. If many rows share a value, such as a table, the client
sends it once, and puts a *placeholder* into each row. An object that has such a value as an
attribute travels as a *holder*, from which the worker rebuilds the object.

`client.maps.passing` chooses among these ways, and uses none that would separate objects which
refer to each other. The engine restores the arguments before seeds, the cache or an error
message see the call.

Unpickling a graph for each task would make a map slower than its loop. So a task's copy of
shared data may reuse the last one's long containers (`templates`), if they are `untouched`.
That check uses reference counts and dict watchers, and tests them before their first use.
"""
