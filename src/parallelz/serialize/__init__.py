"""Turns functions, classes, modules and data into bytes and back, in clients and engines.

There are three ideas:

1. **Pickle by value** what an engine cannot import: lambdas, closures, and the functions and
   classes of ``__main__``, with the globals that they use (`by_value`). The user's own modules
   travel as source (`modules`). `reducers` handles types that pickle gets wrong or copies.
2. **Name by digest.** A pickled function is a *definition*, which is sent once and then named
   by its hash. It is not pickled again while a *snapshot* shows that nothing it refers to has
   changed (`functions`).
3. **Keep versioned state on engines.** Globals that came with a function are *injected* into
   the engine's namespace, and replaced when the client's version changes (`namespace`).
   What initializers set is kept for each client and pool (`setups`). A map brings what the
   program has changed in its modules (`module_state`).

Read `payload` first, for arguments and results, and then `functions.definitions`.
`fingerprints` computes the keys of cached results, and `stored` reads those of other programs.

Stored pickles name the functions of this package; see `parallelz.compat.moved_modules`.

Decisions:

* The items of a map that travel together, a *slice*, are pickled separately, and only their
  classes are written once (`item_pickler`). In a single pickle, they would share objects and
  fail together, and the controller could not divide the slice among engines.
* A map's large data is sent apart from its function, as *parts*. If 1,000 items refer to one
  table, the table travels once, and each task maps its memory with copy-on-write. The buffers
  of a large function are parts, too, or a loop over `partial(f, table, step)` would send the
  table at each step (`functions.frames`). If the program has mapped a file for reading,
  local workers map the same file instead of getting a copy (`system.memory.mapped_files`).
"""
