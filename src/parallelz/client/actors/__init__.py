"""Actors, which are objects that stay on an engine, and streams, which are iterators there.

Each call of an actor is a direct task (`calls`), which `engine.tasks.actors` runs. `creation`
chooses the engine for a new actor. Users hold a `handle` or a `stream`. `lifetime` closes the
actors of a client, and `in_tasks` lets tasks call actors.

Views import this package only when a program uses it.
"""
