"""Generated programs of several steps, which must give the results of their plain loop.

A program assigns values to a few places, such as globals, class variables and variables of a
module. Then 5 to 15 steps alias, copy, nest, edit or restore them, redefine code, edit a module
or a data file, or run a map. Tasks report what they read, and which values are identical or
share memory. Some write first. Results feed later steps. Some programs run as cells of IPython,
and some run twice. In a last map, items draw random numbers, fill a variable, or fail.

Never generated: sets, memoized values, settings of libraries, direct views,
initializers, `del`, tasks that write files, and `is` on tuples.

- `prelude` is the text with which each program begins.
- `theme`, `values`, `tasks` and `steps` write the rest, from the templates in `vocabulary`.
- `finale` writes the last map.
- `oracle` runs a program without parallelz, and drops the maps that `exclusions` describes.
- `runner` runs it with parallelz, in `processes`, and `comparing` gives the verdict.
- `shrinking` deletes the steps that a failure does not need.
- `command` is what ``python tests/generated`` runs.
- `edits` writes whole projects instead, and edits them to test the cache.

A seed stands for a program only while the same random numbers are drawn in the same order.
After a change to that, renew `exclusions.KNOWN_SEEDS`.
"""
