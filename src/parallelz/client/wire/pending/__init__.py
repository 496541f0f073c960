"""The answers that a client awaits.

A `submission` stands for the tasks of one call, such as a map. The `ledger` holds each
submission until all its answers have arrived.
"""
