"""Results: of tasks, maps and gathers, and of tasks of other clients.

Read `async_result` first: every call returns an `AsyncResult`. `map_results`, `joining`
and `recorded` have its special kinds. `task_group` knows the tasks behind a result, and
`outcomes` turns their answers into values and errors.
"""
