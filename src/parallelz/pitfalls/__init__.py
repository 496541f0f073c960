"""Warnings that guess: from names and source code, that tasks may compute something else.

A guess can be wrong, so nothing depends on one. The checks run after a call is pickled, only
read, and yield the texts of warnings. If a check fails, the call goes on (`failsafe`).

`linter` is the entry point. One check can only run inside a task, so engines install
`unseeded`. `lint-imports` keeps all other modules private, and `serialize` free of them.
"""
