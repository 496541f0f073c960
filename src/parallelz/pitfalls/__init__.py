"""Warnings that guess, from names and source code, that a map may differ from its loop.

For example, a task that appends to a global list fills only its worker's copy of that list.

A guess can be wrong, so no result depends on one. The checks only read, and yield the texts of
warnings. They run after a call is pickled, or while bare forks already compute. If a check
fails, the call goes on (`failsafe`).

`linter` is the entry point. Some checks can only run beside a task, so workers use `unseeded`
and `shared_state`. `lint-imports` keeps all other modules private, and forbids `serialize` to
import any of them.
"""
