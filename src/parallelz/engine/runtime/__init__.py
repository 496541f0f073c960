"""The environment in which tasks run: the namespace, IPython, and the capture of output."""
