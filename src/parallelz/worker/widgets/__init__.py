"""Connects the Jupyter widgets of tasks to the notebooks of their clients."""
