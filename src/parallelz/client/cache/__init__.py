"""The cache: a call with ``cache=`` runs only if no valid result is stored for it.

Read `calls` first. `lookup` finds the results of calls, also before a cluster starts. `entries`
decides whether a stored result is valid and whether a new one may be stored, and `results`
stores new results as they arrive. The keys come from `serialize.fingerprints`, and
`store.result_cache` reads and writes the directory.

A result also depends on the files that its task has used. The engine lists them inside the
pickle of the result (`serialize.fingerprints.agreement`). If the client shares the engines'
file system, it checks these files itself, and otherwise it asks an engine (`surroundings`,
`files`). `surroundings` also finds the versions of the engines' packages.
"""
