"""Takes a snapshot of each of the user's modules after its import, and finds what differs.

``import parallelz`` installs the `hook`, so this package must be quick to import.
"""
