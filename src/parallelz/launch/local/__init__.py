"""Controllers and engines as processes of this host."""
