"""Signals within one process: their handlers, their delay, and the waits that they end."""
