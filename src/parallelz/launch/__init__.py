"""Starts, watches and stops the processes of a cluster, on this host or others.

Read `launcher` first: it has the base classes of all launchers, and finds a launcher by
its short name in `names`. `cluster_file` records what a cluster has started.
"""
