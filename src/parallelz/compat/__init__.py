"""Aliases with which programs for ipyparallel run after a change of the import.

Nothing here adds behaviour. `former_names` has advice for the names that have no equivalent.
"""
