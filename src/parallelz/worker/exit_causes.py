"""Says in words why the process of an engine or of a bare fork has ended."""

from __future__ import annotations

from parallelz.system.signals.signal_names import name_of

EXIT_STARTUP = 78  # a status that tasks are unlikely to exit with

OUT_OF_MEMORY = "killed by signal 9 (SIGKILL), because the system ran out of memory"


def cause_of(code: int) -> str:
    """Describe an exit code from `os.waitstatus_to_exitcode` in words.

    >>> cause_of(-9)
    'killed by signal 9 (SIGKILL); was the memory used up?'
    """
    if code == EXIT_STARTUP:
        return "its startup failed"
    if code >= 0:
        return f"exit code {code}"
    name = name_of(-code) or "unknown"
    hint = "; was the memory used up?" if name == "SIGKILL" else ""
    return f"killed by signal {-code} ({name}){hint}"
