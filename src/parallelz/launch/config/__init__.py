"""Reads configuration files and options such as ``--Cluster.n=4``; start with `files`."""
