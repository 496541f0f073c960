"""Compatibility with programs for ipyparallel or for earlier releases. It adds no features.

`moved_modules` serves old import paths, and `former_names` has advice for names that are gone.
`stand_in` serves libraries that import ipyparallel, once a program has asked for it.
"""
