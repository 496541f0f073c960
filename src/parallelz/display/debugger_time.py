"""What the progress bar must know of the debugger, which is slow to import."""

import math

last_closed_s = [-math.inf]
"""When the user last left a debugger. Progress before that says nothing about the speed."""
