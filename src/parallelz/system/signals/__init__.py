"""Signals within one process: their handlers, and the waits that they end."""
