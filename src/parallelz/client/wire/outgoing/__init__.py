"""Turns calls into messages, and queues them in the `outbox`.

`definitions` pickles the function, `call_pickler` the arguments of a call, and `slicing` the
items of a map. `module_changes` adds what the program has changed in its own modules.
"""
