"""IPython's `shell` and matplotlib's figures inside a worker."""
