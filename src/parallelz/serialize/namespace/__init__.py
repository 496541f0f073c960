"""The globals that functions bring to an engine, and their versions."""
