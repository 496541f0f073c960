"""Starts, watches and stops the processes of a cluster, on this host or others.

Read `launcher` first: it has the base classes of all launchers. `names` lists them by short
name, and `registry` imports their classes. `cluster_file` records what a cluster has started.
"""
