"""Shows the progress of a result, and estimates when it will be complete."""
