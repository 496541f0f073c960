"""Keeps tasks apart from each other, and observes what cached tasks use.

`observing`, `file_events` and `loaded_code` record the files and the code that a cached task
uses, on engines and on threads. `seeding` and its helpers give each task its own random
numbers. The other modules keep what one task leaves behind, such as timers, signal handlers or
forks, from harming the next.
"""
