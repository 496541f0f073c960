"""Brings what a program has changed in its own modules to engines that are not its forks.

`system.imports` finds the changes. `reached` finds the code of a map, `assignments` tells what
code writes, and `withholding` decides which changes the tasks make themselves. `packing`
pickles the others into a `patch`, and `patching` applies that on an engine.
"""
