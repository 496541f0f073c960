"""The code that all maps on a cluster share, whether a view, a pool or an executor runs them.

`parallelz.items` reads and divides the input. `imap` feeds lazy maps, and `reduction` combines
results. `map_function` adds the parts of the script that the function finds without naming
them, such as ``limit`` in ``query("a < @limit")``.

For `parallelz.map`, `passing` avoids pickling the same data for each item; see
`serialize.map_data`. `parallelz.imap` does so only with ``copy=False``, because the user's loop
may change the later items.
"""
