"""The controller's side of *values*: large results and arguments that stay on hosts.

Read `coordinator` first. These rules explain the design:

* Only `scheduler.locations` knows where a value is, who holds it, and from where each copy is
  fetched. `scheduler.locality` sends tasks to their data, unless waiting there would
  take longer than a transfer, and `scheduler.gathering` sends scattered inputs ahead. A new
  controller learns the locations again from depots and clients.
* Each item of a map is held separately. Results and waiting tasks each have a `Hold`
  (`client.wire.pending.submission`), so an item is freed when its last consumer has ended.
  Consumers run before producers (`scheduler.fairness`), or the values would fill the hosts.
* If a host is full, its engine waits while `space` makes room. Spare copies go first, and then
  older results move to other hosts.
* Bytes move in only one way: the reader asks for pieces, from a depot or through the controller
  (`protocol.transfers`). A depot also serves pieces that it has only just received. So a value
  that many hosts need flows through them in a chain, and a broadcast needs no code of its own.
* The controller holds a placed task back until its values are on the engine's host. So an
  engine never waits for data, and a task whose input is lost has not started.

On the hosts:

* The engine writes a result that stays on its host to a file, and reports small *markers* in
  place of its buffers. So the channels between processes, the crash log and the history see
  only a small result, and need no special case. A separate process on that host, the *depot*,
  serves the file to other hosts.
* The file outlives every process on its host, and a draining host moves its only copies
  elsewhere. If the only copy is lost anyway, its task runs again when the result is needed, and
  uses up a retry. For that, the controller remembers up to 100,000 tasks, until it restarts.
"""
