"""What a client waits for: the `ledger` holds each `submission` until it has its answers."""
