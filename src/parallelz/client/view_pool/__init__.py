"""The interface of `multiprocessing.Pool`, on the engines of a view.

`pool` submits the calls, and `jobs` has their results. `parallelz.pool` adds a cluster.
"""
