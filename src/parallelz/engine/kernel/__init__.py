"""A Jupyter kernel inside an engine, for notebooks and consoles that attach to it."""
