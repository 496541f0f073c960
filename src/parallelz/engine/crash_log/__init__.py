"""Saves which tasks an engine has started, and their results, where they survive a crash.

The `log` is in shared memory. If the engine dies, its supervisor delivers the results, and
fails only the task that was running.
"""
