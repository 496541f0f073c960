"""Takes each item of an iterator as it is when it is read, although it is pickled later.

The built-in `map` calls its function between the steps of an iterator, so the iterator may
reuse one object for all items. Our maps read many items before they pickle them.

`passive` knows the inputs that cannot change anything. For all others, `undo_log` undoes the
changes, with the shallow copies of `states`.
`growing` finds the lists to which the loop over a lazy map may append.
"""
