"""Queues tasks (`workqueue`), runs them (`runner`) and sends their `results`."""
