"""The memory that a process may use, and memory that it maps or shares."""
