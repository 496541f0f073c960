"""Actors, which are objects that stay on an engine, and streams, which are iterators there.

Each call is a direct task (`calls`), which `engine.tasks.actors` runs. `creation` chooses the
engine, `handle` and `stream` are what users hold, `lifetime` closes the actors of a client, and
`in_tasks` lets tasks call them. Views import this package only when it is needed.
"""
