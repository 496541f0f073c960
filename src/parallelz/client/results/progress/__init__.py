"""Shows how far a result is, and estimates when it will be complete."""
