"""Keeps the first release's command for the simulation, which is in ``tests/simulation``."""
