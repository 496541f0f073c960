"""Registers the joblib backend "parallelz" as soon as a program imports joblib.

joblib keeps backends in a table that exists only after its import. Importing joblib for that
would take longer than everything else in ``import parallelz``.
"""

from __future__ import annotations

import sys
from collections.abc import Callable

from parallelz.system.python.after_import import call_after_import

JOBLIB_NAME = "parallelz"


def register_with_joblib(make_backend: Callable[..., object]) -> None:
    """Make joblib create its backend "parallelz" with this function."""

    def introduce() -> None:
        register = getattr(sys.modules.get("joblib"), "register_parallel_backend", None)
        if register is not None:
            register(JOBLIB_NAME, make_backend)

    call_after_import("joblib", introduce, now=True)


def check_joblib() -> None:
    """Raise an ImportError with advice if joblib is not installed."""
    try:
        import joblib  # noqa: F401
    except ImportError as error:
        raise ImportError("joblib is missing: pip install joblib") from error


def backend_of_engines(nesting_level: int | None = None, **kwargs: object) -> object:
    """Create the backend for use inside tasks, which runs everything on the same engine.

    If it used other engines, all engines could end up waiting for each other.
    """
    from joblib._parallel_backends import SequentialBackend

    return SequentialBackend(nesting_level=nesting_level)
