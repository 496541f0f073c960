"""Keeps what one task leaves behind, such as handlers or memory, from harming the next."""
