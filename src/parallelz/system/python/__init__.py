"""The interpreter and what runs in it: imports, packages, event loops and its exit."""
