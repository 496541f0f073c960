"""The messages between the processes of a cluster, as plain values.

Read `messages` first. `roles` says which peer may send which message, `envelope` delivers
messages reliably, and `buffers` describes the data that travels beside them. This package never
unpickles anything.
"""
