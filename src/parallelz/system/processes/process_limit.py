"""Explains the errors that a program gets at its account's limit of processes and threads."""

from __future__ import annotations

PROCESS_LIMIT_ADVICE = (
    "Your account may have reached its limit of processes and threads (`ulimit -u`), which is"
    " often low on login nodes. Pass a smaller n, end other programs, or run this in a job."
)


def note_process_limit(error: BaseException) -> None:
    """Add a note to `error` if it says that a thread could not start."""
    is_refusal = type(error) is RuntimeError and str(error) == "can't start new thread"
    if is_refusal and PROCESS_LIMIT_ADVICE not in getattr(error, "__notes__", ()):
        error.add_note(PROCESS_LIMIT_ADVICE)
