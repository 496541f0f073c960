"""Saved maps: those with ``save_as=``, which outlive their program and their cluster.

`saving` submits such a map, and `reading` gets its results. `completion` runs the items that
have no result, from the calls that `calls` has pickled. `provenance` says how the user's code
has changed since the map was saved. `store.saved_maps` reads and writes the files.

A client reaches these files only through requests that keep no state (`store.saved_requests`).
The controller runs them, or the agent of an SSH login, or the client itself. So the same code
reads a map in all three cases, and the client needs no shared file system.
"""
