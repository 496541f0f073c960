"""Sidecars: processes of dask and Ray that run beside engines, on their hosts.

They are separate processes, so neither they nor the engines can block or kill the other.
`start` runs on an engine and starts a `nanny`, which starts a `dask_node` or `ray_node` and
ends it when it is no longer wanted.

The nanny of the first sidecar is the head. The client holds a connection to the head, and so do
all other nannies. When the client closes it or dies, the head ends the others, then its own
sidecar. Each nanny also ends when the supervisor of its engines does.
"""
