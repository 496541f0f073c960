"""Connections between processes. This is the only package that imports zmq.

Read `link` first: a link survives broken connections and loses nothing. `peer` is the end that
connects, and `host_router` is the controller's end.

Between hosts, links use ZeroMQ (`zmq_client`, `zmq_server`). On one host, they use Unix sockets
(`unix`), because ZeroMQ wakes two more threads, which takes longer than the rest of the way.
Large buffers bypass both through `shared_memory`.
"""
