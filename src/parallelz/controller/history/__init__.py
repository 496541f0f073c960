"""The controller's side of the history: `recording`, lookups, and data too large for it."""
