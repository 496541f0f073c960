"""The results of tasks, maps and gathers, including those of other clients.

Read `async_result` first: every call returns an `AsyncResult`. `map_results`, `joining` and
`recorded` have its subclasses. `task_group` knows the tasks behind a result, and `outcomes`
turns their answers into values and errors. `task_ends` watches these tasks, and `cancelling`
stops them.

A thread that waits for a map also shows its output and its progress bar, ten times a second
(`call_display`).
"""
