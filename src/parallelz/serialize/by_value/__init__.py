"""Pickles lambdas, closures and classes by value, with everything that they refer to.

Plain pickle writes only the name of a function, which an engine cannot import from a script or
a notebook. `pickler` writes the code itself, and `captured` finds the objects that this code
refers to. `snapshot` notices when one of them changes, so that the client pickles again.
"""
