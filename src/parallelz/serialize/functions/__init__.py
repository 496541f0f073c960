"""Definitions: pickled functions, which are cached, sent once, and then named by their digest.

Read `definitions` first. `cache` keeps a definition until something that its function refers to
has changed. `large_values` and `frames` send large data apart from the function, so that a
small change does not send that data again.
"""
