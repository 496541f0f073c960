"""Data structures that Python lacks."""
