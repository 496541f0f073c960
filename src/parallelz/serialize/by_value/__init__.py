"""Pickles lambdas, closures and classes by value, with everything that they refer to.

`pickler` writes them, `captured` finds what they refer to, and `snapshot` notices changes.
"""
