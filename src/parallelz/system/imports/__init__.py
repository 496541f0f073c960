"""Takes a snapshot of each of the user's modules after its import, and finds what differs.

A map sends these differences, such as ``config.N = 5``; see `serialize.module_state`. Read
`snapshots` first. ``import parallelz`` installs the `hook`, so this package must be quick to
import.
"""
