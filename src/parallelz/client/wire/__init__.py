"""The connection of a client to its controller.

Read `connection` first. It numbers tasks, turns them into messages (`outgoing`) and notes what
it awaits (`pending`). The `pump` sends and receives, and the `inbox` handles what arrives.
"""
