"""Warns about state in the user's modules that would differ on engines."""
