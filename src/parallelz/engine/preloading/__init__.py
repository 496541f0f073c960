"""Imports libraries once for all engines of a supervisor, without changing any result.

`choice` decides which modules to preload, and `worker.importing` checks that engines can share
them. `variables` and `search_path` deal with settings that an engine changes after that import.
The process that does the importing is `supervisor.fork_server`.
`ahead` and `parts` let the idle engines of a kept cluster import what they have not inherited.
"""
