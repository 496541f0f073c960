"""Keeps what one task leaves behind, such as timers, handlers or forks, from harming the next.

`inheriting` and `spawning` give other processes what they need of the user's program.
"""
