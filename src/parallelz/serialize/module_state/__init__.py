"""Brings what a program has changed in its own modules to engines that are not its forks.

`system.imports` finds the changes. `reached` finds the code of a map, and `assignments` tells
which changes that code makes itself. `patch` pickles the others, and `patching` applies them.
"""
