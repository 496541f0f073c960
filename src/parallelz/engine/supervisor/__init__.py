"""The parent of a host's engines, which starts, limits and replaces them.

Read `supervisor` first. The `fork_server` imports libraries once and forks the engines, which
the supervisor then adopts. `deadlock_watch` ends a forked worker whose threads all wait for
each other, and the supervisor replaces that worker.
"""
