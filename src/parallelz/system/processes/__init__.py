"""Starts, finds, measures, signals and ends processes."""
