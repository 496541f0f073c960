"""What the cluster options of a map or of `using` say about where it runs."""

from __future__ import annotations

import contextlib
from collections.abc import Mapping
from typing import Any

from parallelz import settings
from parallelz.options.values import integer_of
from parallelz.system.machine.cores import cores
from parallelz.system.output.warn_user import warn_user
from parallelz.warning_categories import ClusterWarning

PLAIN_OPTIONS = frozenset(
    ["n", "engines", "threads", "memory_limit", "hwm", "breakpoint_wait", "engine_timeout"]
)
"""The options with which a local cluster may be kept, or be spared if all results are cached.

With others, engines might run the user's code at their start, hold GPUs, or keep a history.
"""

_ELSEWHERE = ("host", "profile", "profile_dir")


def is_local(options: Mapping[str, Any]) -> bool:
    """Return whether cluster options ask for a fixed set of workers on this computer."""
    is_elsewhere = any(map(options.get, (*_ELSEWHERE, "n_max")))
    return not is_elsewhere and options.get("engines") in (None, "local")


def names_a_destination(options: Mapping[str, Any]) -> bool:
    """Return whether a map's cluster options say where the workers run, as ``host`` does."""
    config = options.get("config")
    section = config.get("Cluster") if isinstance(config, Mapping) else None
    is_configured = isinstance(section, Mapping) and "engines" in section
    return is_configured or any(map(options.get, (*_ELSEWHERE, "engines")))


def without_negative_n(options: Mapping[str, Any]) -> dict[str, Any]:
    """Return a copy of a map's cluster options in which the worker count `n` is not negative.

    A user may write ``n=-1`` for all cores, but `Cluster` refuses that. `Cluster` also takes
    the number as a text, so that is converted here.
    """
    if isinstance(text := options.get("n"), str):
        with contextlib.suppress(ValueError):  # `Cluster` explains it
            options = {**options, "n": int(text)}
    n = integer_of(options.get("n"))
    if n is None or n >= 0:
        return dict(options)
    if is_local(options):
        return {**options, "n": max(cores() + 1 + n, 1)}
    return {name: value for name, value in options.items() if name != "n"}


def warn_of_new_profile(options: Mapping[str, Any]) -> None:
    """Warn if a map's cluster options name a configuration profile that does not exist.

    An empty profile would be created silently, and the map might run on this computer instead
    of the user's cluster.
    """
    name = options.get("profile")
    if not name or name == settings.DEFAULT_PROFILE or options.get("host"):
        return
    if settings.profile_dir(name).exists():
        return
    import difflib  # slow, and only for this warning

    known = [path.name.removeprefix("profile_") for path in settings.profile_dirs()]
    close = difflib.get_close_matches(name, known, 1)
    where = "" if options.get("engines") else ", and the workers run on this computer"
    advice = f"Did you mean {close[0]!r}?" if close else "Check its name"
    warn_user(
        f"the profile {name!r} does not exist, so an empty one is created{where}. {advice}",
        ClusterWarning,
    )
