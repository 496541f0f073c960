"""Reads what other programs have pickled, with this program's classes. Begin with `reading`."""
