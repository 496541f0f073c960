"""Saves what an engine has started, and its results, where they survive a crash.

The `log` lies in shared memory. If the engine dies, its supervisor delivers what it holds.
"""
