"""The controller's end of its links: `sessions`, their acknowledgements, and who is alive."""
