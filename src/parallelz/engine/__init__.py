"""The engine process: it runs tasks in its main thread and obeys the controller in another.

`process` starts a `supervisor`, which starts an `engine` per core. Read `engine` first, then
`tasks`.
"""
