"""Starts, watches and stops the processes of a cluster, on this host or others.

Read `launcher` first: it has the base classes of all launchers, and finds a launcher by
its short name in `names`. `cluster_file` records what a cluster has started.

A running or suspended cluster holds a file lock, so that no other cluster takes over its id.
The commands in `cli` keep a damaged cluster file, because its cluster may still be running.
"""
