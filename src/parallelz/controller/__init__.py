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

Decisions:

* The controller does not wait forever for the history. After 10 s of failed recording, it
  acknowledges envelopes anyway, with a warning. Otherwise a full disk would make clients and
  engines run out of memory.
* An engine is recorded before its first task, and its loss is recorded after its last task
  (`restart.losses`). A new controller waits only for the engines that the history lists. If
  one were missing there, its tasks would run again.
* There is only one way to rejoin. If a peer returns after the controller has given it up, the
  controller presents itself as a new one (`links.sessions`). A second procedure for this
  rare case would seldom run, and so would hide its bugs.
* The controller keeps no results, or its memory would grow with each task. If a task needs a
  result that was already delivered, the controller asks the client for it.
* The controller syncs each result of a saved map to disk before it reports the task as
  finished. It writes in groups, and engines continue until 256 MiB wait for the disk.
"""
