"""The classes of all warnings of parallelz, by which `warnings.filterwarnings` selects them."""

from __future__ import annotations


class ParallelzWarning(UserWarning):
    """Base class of every warning of parallelz."""


class CorrectnessWarning(ParallelzWarning):
    """Tasks may compute something else than you expect, such as equal random numbers.

    Some of these warnings are suspicions. If you have checked one, filter it by its text.
    """


class DataLossWarning(ParallelzWarning):
    """Tasks, results or records of the history are lost, or may be lost."""


class ClusterWarning(ParallelzWarning):
    """Something on the cluster makes you wait, such as a task that fits on no engine."""


class PerformanceWarning(ParallelzWarning):
    """The call works, but takes much more time or memory than necessary."""


class UsageWarning(ParallelzWarning):
    """An argument or a call has no effect, or probably not the one that you intend."""


class UnclosedPoolWarning(UsageWarning, ResourceWarning):
    """A running pool was dropped. Python hides this by default, like any `ResourceWarning`."""
