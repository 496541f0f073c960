"""What is on the wire between the processes of parallelz, as plain values.

Read `messages` first. `roles` says which peer may send which, `envelope` delivers them
reliably, and `buffers` describes data that travels beside them. Nothing here unpickles
anything.
"""
