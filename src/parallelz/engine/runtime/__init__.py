"""What a task runs in: the namespace, IPython, and the capture of its output."""
