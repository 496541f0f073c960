"""Breakpoints and post-mortem debugging of tasks, for a user at a client."""
