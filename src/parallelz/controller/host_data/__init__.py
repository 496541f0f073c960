"""The controller's side of large values that stay on hosts. Read `coordinator` first."""
