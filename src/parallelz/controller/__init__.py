"""The controller process: sockets, a clock and a recorder around the scheduler.

Read `controller` first. In each turn of its loop, it receives messages (`links.sessions`),
passes them to the scheduler (`tasks`, `requests`), sends what the scheduler has decided, and
records what has happened (`history.recording`). After a restart, `restart.restoring` reads the
history, and `restart.rejoining` takes the peers back.

Two shortcuts make a single call return sooner:

* While there is no other task, the scheduler can often foretell its decision
  (`Scheduler.lone_placement` and `lone_success`). A task or result without options and buffers
  then leaves first, and the scheduler handles it while it travels.
* After each message, the controller polls for 0.5 ms instead of sleeping, and yields to other
  processes meanwhile (`transport.host_router`). A loop of very short calls therefore keeps one
  core busy. Otherwise, this polling takes at most 5 % of a core.

While many engines have work ahead, the controller does the opposite: it lets their reports
gather for up to 20 ms, because it handles many in one turn more cheaply.
"""
