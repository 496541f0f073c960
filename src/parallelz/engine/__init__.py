"""The engine process: its main thread runs tasks, and another handles control messages.

`process` starts a `supervisor`, which starts an `engine` per core. Read `engine` first, then
`tasks`.
"""
