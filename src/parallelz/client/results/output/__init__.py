"""Shows what tasks print and display, while they run and afterwards."""
