"""The clients that are open in this process, for code that must not import them to ask."""

from __future__ import annotations

import weakref
from collections.abc import Callable
from typing import Any

pumps: weakref.WeakSet[Any] = weakref.WeakSet()
"""The sending loop of each client that has not been closed yet. Only clients change it."""

after_last_client: set[Callable[[], object]] = set()
"""Called whenever the last client has been closed, in the thread that closed it."""
