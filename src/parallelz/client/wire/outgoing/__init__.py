"""Turns calls into messages, and queues them in the `outbox`.

`definitions` pickles the function, `call_pickler` the arguments of a call, and `slicing` the
items of a map. `module_changes` adds what the program has changed in its own modules.

The way of a pickle depends on its size:

* Of a `range`, only the start and step travel.
* Numbers are in the message, with 8 bytes each. So are tuples of numbers, if the call has
  nothing else. The history's journal has them in SQLite.
* Items under 2 KiB, and other calls under 16 KiB, are in the message, which has their classes
  once. The journal has them in SQLite.
* Items up to 1 MiB, calls from 16 KiB on that are submitted in a burst, and smaller results
  that have 64 KiB together, lie one after another in shared memory. The message says where each
  ends, and readers copy them out. To another host, that range is one *frame*, which is a buffer
  beside the message. The journal has them in a file beside SQLite.
* Other buffers up to 1 MiB are frames: those of a single or direct call, or of a burst beyond
  about 1 GiB. The journal has them in SQLite.
* Each larger buffer has a file in shared memory, and is read in place. To another host, it is
  sent in pieces, or fetched from its host. The history lacks it; the sender keeps it.
"""
