"""The connection of a client to its controller.

Read `connection` first. It numbers tasks, turns them into messages (`outgoing`), and notes the
answers that it awaits (`pending`). The `pump` is the loop that sends and receives, and the
`inbox` handles each message that arrives.
"""
