"""Captures what tasks print and display, on engines and in the forks of a kernel.

Read `capture` first. `task_stream` is `sys.stdout`, and `descriptors` takes what C code writes.
"""
