"""Checks that guess, from names and source code, that a map may differ from its loop.

For example, a task that appends to a global list fills only its worker's copy of that list.

A guess can be wrong, so no result depends on one. `linter` is the entry point for the checks
that only warn. They run after a call is pickled, or while bare forks already compute. If a
check fails, the call goes on (`failsafe`), so a bug here costs a warning, and never a result.

In `shared_state`, a guess chooses what the workers watch. What they then observe may raise
`UnsafeMap`, and keep results out of the cache. Workers also install `unseeded`.

`lint-imports` keeps all other modules private. The guesses that decide what is sent are in
`serialize.module_state`.
"""
