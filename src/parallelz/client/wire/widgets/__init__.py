"""Shows the widgets of tasks in the notebook that runs this client."""
