"""Connections between processes. This is the only package that imports zmq.

Read `link` first: a link survives broken connections and loses nothing. `peer` is the end that
connects, and `host_router` the controller's end. Below them are Unix sockets on one host
(`unix`) and ZeroMQ between hosts (`zmq_client`, `zmq_server`). Large buffers bypass both
through `shared_memory`.
"""
