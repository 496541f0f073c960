"""The back end for ``context="threads"``, which runs a map in the program itself.

Tasks use the program's own objects, so nothing is pickled. `run` has the entries, and hands the
items to a `crew` of threads. With ``n=1`` the crew has no thread, and the caller runs them.
`items` runs one item, `libraries` deals with what libraries keep for each thread or for the
process, and `display` shows the progress. `programs`, `refills` and `streams` guard against
what goes wrong because tasks share the terminal, their items and `sys.stdout`.
`coroutines` runs an ``async def``.

With ``cache=``, `cached` finds and stores the results, with the help of `parallelz.cache`.

A *row* is the tuple of one item's arguments, and its *number* is its place in the input.
"""
