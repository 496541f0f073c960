"""Saves what an engine has started, and its results, where they survive a crash.

The `log` is in shared memory. If the engine dies, its supervisor delivers the contents.
"""
