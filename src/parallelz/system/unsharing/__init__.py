"""Keeps the forks of one map from sharing what only one process can use; only for Linux.

For example, plain forks share the position in an open file, so tasks would read each other's
data. Each worker gets its own copy of whatever can be copied, such as that position. For the
rest, such as a connection, it gets an error or a warning.

`resources` is the entry point, and follows the steps of a fork. The kind of a descriptor or an
object decides which rule applies, and each rule has a module. Workers report the writes that
they observe, and `pitfalls.program_objects` guesses other writes from the map's function.
"""
