"""Refuses to start if threads have been replaced with greenlets."""

from __future__ import annotations

import sys

from parallelz.errors import ClusterError


def check_threads() -> None:
    """Raise ClusterError if gevent has replaced threads: the first wait would never end."""
    monkey = sys.modules.get("gevent.monkey")
    if monkey is not None and monkey.is_module_patched("threading"):
        raise ClusterError(
            "gevent has replaced the threads of Python, which parallelz needs. Keep them:"
            " gevent.monkey.patch_all(thread=False)"
        )
