"""Keeps what one task leaves behind, such as timers or forks, from harming the next."""
