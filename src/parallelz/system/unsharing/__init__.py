"""Keeps the forks of one map from sharing what only one process can use; only for Linux.

Each worker gets its own copy of what can be copied, and an error or a warning for the rest.
`resources` is the entry point, and follows the steps of a fork. Each rule has a module.
"""
