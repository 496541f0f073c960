"""Turns calls into messages, and queues them in the `outbox`."""
