"""The controller's side of *values*: large results and arguments that stay on hosts.

Read `coordinator` first. These rules explain the design:

* Only `scheduler.locations` knows where a value is, who holds it, and from where each copy is
  fetched. `scheduler.locality` sends tasks to their data, and `scheduler.gathering` sends
  scattered inputs ahead. A new controller learns the locations again from depots and clients.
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
"""
