"""Files without a name, which a child process writes and which outlast its crash.

Linux keeps them in memory. Elsewhere they are temporary files, which mostly stay in the cache.

``new_memory_file(name)``
    Returns the descriptor of an empty one.
``reserve(fd, nbytes)``
    Lets it be mapped up to this size. Only what is written takes memory.
``free_range(fd, start, end)``, ``free_from(fd, start)``
    Free whole pages if the system can; their content is undefined afterwards.
``appender_of(fd)``
    Returns a descriptor that adds to the end, in all processes that inherit it and whatever is
    read through `fd`. It may be `fd` itself.
"""

from __future__ import annotations

import sys

if sys.platform == "win32":
    from parallelz.system.memory.memory_files import windows as _system
else:
    from parallelz.system.memory.memory_files import posix as _system

new_memory_file, reserve = _system.new_memory_file, _system.reserve
free_range, free_from = _system.free_range, _system.free_from
appender_of = _system.appender_of
