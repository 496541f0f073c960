"""Calls with ``cache=`` on a cluster; the client's side of `parallelz.cache`.

Read `calls` first. `parallelz.cache.lookup` finds the results of calls, also before a cluster
starts, and `results` stores new results as they arrive.

A result also depends on the files that its task has used. The engine lists them inside the
pickle of the result (`serialize.fingerprints.agreement`). If the client shares the engines'
file system, it checks these files itself, and otherwise it asks an engine (`surroundings`).
`surroundings` also finds the versions of the engines' packages.
"""
