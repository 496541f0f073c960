"""Options of the scheduler; `scheduler.placement` has the schemes themselves."""

from __future__ import annotations

from typing import Annotated

import msgspec

from parallelz.errors import ClusterError
from parallelz.options.option import Option
from parallelz.options.values import nearest, to_count_or_0

SCHEME_NAMES = ("leastload", "lru", "plainrandom", "twobin", "weighted", "pure")


class UnknownScheme(ClusterError):
    """Raised if the option ``scheme`` names no known rule for choosing a task's engine."""


def to_built_in_scheme(name: str) -> str:
    """Return the name of a built-in scheme unchanged, or raise UnknownScheme.

    A scheme is the scheduler's rule for choosing the engine of a task, such as "leastload".
    """
    if name not in SCHEME_NAMES:
        raise UnknownScheme(f"there is no scheme {name!r}; {nearest(str(name), SCHEME_NAMES)}")
    return name


def to_scheme(name: str) -> str:
    """Check the option ``scheme``, the rule for choosing a task's engine; return it unchanged.

    A user's own class, named ``module:Class``, is accepted unchecked, because only the
    controller can import it.
    """
    return name if isinstance(name, str) and ":" in name else to_built_in_scheme(name)


class SchedulerOptions(msgspec.Struct, frozen=True, omit_defaults=True):
    """Options for how the controller distributes load-balanced tasks among the engines."""

    scheme: Annotated[
        str,
        Option(
            "choose the engine for a load-balanced task by this rule:"
            f" {', '.join(SCHEME_NAMES)}, or module:Class for a class of your own",
            to_scheme,
            keyword="scheme",
            metavar="NAME",
        ),
    ] = "leastload"
    hwm: Annotated[
        int | None,
        Option(
            "an engine may hold this many tasks at a time; 0 means any number",
            to_count_or_0,
            default_means="enough to keep it busy while more tasks are on their way",
            keyword="hwm",
            metavar="N",
        ),
    ] = None
    starts_on_demand: bool = False  # the cluster has n=0, so having no engines is normal
