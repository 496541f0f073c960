"""Definitions: pickled functions, which are cached, sent once and named by digest.

Read `definitions` first.
"""
