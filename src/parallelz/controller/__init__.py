"""The controller process: sockets, a clock and a recorder around the core.

Read `controller` first. Its loop receives messages from `links.sessions`, lets `tasks` and
`requests` pass them to the core, sends what the core has decided, and ends with
`history.recording`. After a restart, `restart.restoring` reads the history and
`restart.rejoining` takes the peers back.
"""
