"""After a restart: `restoring` reads unfinished tasks, and `rejoining` takes the peers back."""
