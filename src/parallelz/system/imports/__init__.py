"""Notes what the user's modules hold when their imports end, and finds what differs later.

``import parallelz`` installs the `hook`, so this package must be quick to import.
"""
