"""Starts, finds, measures, signals and ends processes.

Callers use the terms of POSIX on every system. On Windows, named events stand in for signals,
and a job object stands in for an engine's process group (`windows_processes`). The engine holds
its own job object, so it can still hand over its results when its supervisor is killed.
"""
