"""Adapters for the operating system and the interpreter. They know nothing of clusters.

No other package may depend on the operating system. Each mechanism has one module here, with
the code for Linux, macOS and Windows side by side.
"""
