"""Controllers and engines on other hosts, started through the system's ssh."""
