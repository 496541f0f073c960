"""Reads the output of a cluster's tasks, and shows it through `parallelz.display`."""
