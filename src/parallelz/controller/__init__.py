"""The controller process: sockets, a clock and a recorder around the core.

Read `controller` first. Its loop receives messages from `sessions`, lets `tasks` and `requests`
pass them to the core, sends what the core has decided, and ends with `recording`. After a
restart, `restoring` reads the history and `rejoining` takes the peers back.
"""
