"""`parallelz.map`, `imap` and `using`: one front, and a folder for each back end.

Read `map` first. ARCHITECTURE.md follows a map through the back ends.

Both maps put their arguments into a `map_call`, which checks them. `destination` adds what an
enclosing `using` block and the environment say about where the map runs. A plain map on
Linux then runs on forks without a cluster (`bare`), one that asks for `threads` stays in the
program, and any other runs on a `cluster`. The entry of each back end is
``run(destination, results)`` in its module `run`. For `imap`, each has
``run_lazily(destination, is_ordered=...)``. On threads and bare forks, a `window` decides how
far that reads ahead. On processes, `hand_over` passes its results to the user's loop.

`cached` finds and stores the results of ``cache=`` without a cluster.

`kernel` says when a notebook's kernel may be forked, and `fallback_notice` tells the user if a
map gets no forks. `fork_preparation` serves the forks of both back ends.

After an error or Ctrl-C, `map_errors` adds the item or its stack to the exception, and
`finished` attaches the finished results. `checking` and `comparing` implement ``check=``.
`stored` and `new_inputs` implement ``compute=False`` and ``accept=``.
`slow_maps` says why a map is slower than its work.
"""
