"""Connections between processes. This is the only package that imports zmq.

Read `link` first: a link survives broken connections and loses nothing. `peer` is the end that
connects, and `host_router` is the controller's end.

Between hosts, links use ZeroMQ (`zmq_client`, `zmq_server`). On one host, they use Unix sockets
(`unix`), because ZeroMQ wakes two more threads, which takes longer than the rest of the way.
Large buffers bypass both through `shared_memory`. File locks tell who still needs a buffer,
because the kernel drops the locks of a killed process; a reference count would stay too high.

Decisions:

* A stranger who reaches a port must not exhaust the controller, or read data. A connection
  without a valid key gets 256 KiB and 10 s. Those with the keys but without the token share
  about 256 MiB on Linux (`strangers`). A depot serves a value only to peers that have
  learned its random name from the controller.
* A connection file lists all addresses of the controller, because it cannot know which one a
  peer can reach. The peer tries each, and keeps the first at which the keys fit.
"""
