"""Records the files and the code that a cached task uses, on engines and on threads.

Read `observing` first. `file_events` sees what a task opens, and `loaded_code` what it imports.
"""
