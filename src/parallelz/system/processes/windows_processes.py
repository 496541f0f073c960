"""What psutil lacks for processes on Windows: handles, jobs, and a stand-in for signals.

A pid is soon given out again there, but not while anybody has a handle of its process.

A signal is an event whose name has the receiver's identity and the signal's number. By the
default access list, other users cannot set it. A process that a signal ends has that number in
its exit code.
"""

from __future__ import annotations

import _winapi
import atexit
import contextlib
import ctypes
import os
import signal
import sys
import threading
from collections.abc import Callable, Iterator
from ctypes.wintypes import BOOL, DWORD, HANDLE, LONG, LPCWSTR, LPVOID, UINT

assert sys.platform == "win32"

from parallelz.system.win32 import function, last_error  # noqa: E402

_TERMINATE, _QUERY_LIMITED_INFORMATION, _EVENT_MODIFY_STATE = 0x1, 0x1000, 0x2
_ERROR_INVALID_PARAMETER = 87
_JOB_EXTENDED_LIMITS, _BREAKAWAY_OK, _KILL_ON_JOB_CLOSE = 9, 0x800, 0x2000
_JOB_ACCOUNTING, _ACTIVE_PROCESSES = 1, 10
_TICKS_PER_S, _TICKS_UNTIL_1970 = 10**7, 116_444_736_000_000_000

_SIGNALS = range(1, 32)
_BY_SIGNAL = 0xE050_0000  # among the status codes that are left to applications
_CRASHES = {
    0xC000_0005: signal.SIGSEGV,  # STATUS_ACCESS_VIOLATION
    0xC000_00FD: signal.SIGSEGV,  # STATUS_STACK_OVERFLOW
    0xC000_001D: signal.SIGILL,  # STATUS_ILLEGAL_INSTRUCTION
    0xC000_0094: signal.SIGFPE,  # STATUS_INTEGER_DIVIDE_BY_ZERO
    0xC000_013A: signal.SIGINT,  # STATUS_CONTROL_C_EXIT
    0xC000_0409: signal.SIGABRT,  # a "fast fail", as by `abort`
}

_get_times = function("kernel32", "GetProcessTimes", BOOL, HANDLE, *[LPVOID] * 4)
_query = function(
    "ntdll", "NtQueryInformationProcess", LONG, HANDLE, UINT, LPVOID, DWORD, LPVOID
)
_create_event = function("kernel32", "CreateEventW", HANDLE, LPVOID, BOOL, BOOL, LPCWSTR)
_open_event = function("kernel32", "OpenEventW", HANDLE, DWORD, BOOL, LPCWSTR)
_set_event = function("kernel32", "SetEvent", BOOL, HANDLE)
_reset_event = function("kernel32", "ResetEvent", BOOL, HANDLE)
_create_job = function("kernel32", "CreateJobObjectW", HANDLE, LPVOID, LPCWSTR)
_set_job = function("kernel32", "SetInformationJobObject", BOOL, HANDLE, UINT, LPVOID, DWORD)
_query_job = function(
    "kernel32", "QueryInformationJobObject", BOOL, HANDLE, UINT, LPVOID, DWORD, LPVOID
)
_assign_job = function("kernel32", "AssignProcessToJobObject", BOOL, HANDLE, HANDLE)
_console_code_page = function("kernel32", "GetConsoleCP", UINT)


class _BasicLimits(ctypes.Structure):
    """The Windows structure JOBOBJECT_BASIC_LIMIT_INFORMATION, with a job object's flags."""

    _fields_ = (
        ("time_limits", ctypes.c_int64 * 2),
        ("flags", DWORD),
        ("working_set", ctypes.c_size_t * 2),
        ("process_count", DWORD),
        ("affinity", ctypes.c_size_t),
        ("priorities", DWORD * 2),
    )


class _ExtendedLimits(ctypes.Structure):
    """The Windows structure JOBOBJECT_EXTENDED_LIMIT_INFORMATION, to configure a job object."""

    _fields_ = (
        ("basic", _BasicLimits),
        ("io_counters", ctypes.c_uint64 * 6),
        ("memory", ctypes.c_size_t * 4),
    )


def _checked(result: int | None) -> int:
    if not result:
        raise last_error()
    return result


def _is_set(handle: int) -> bool:
    return _winapi.WaitForSingleObject(handle, 0) == _winapi.WAIT_OBJECT_0


class Handle:
    """A Windows handle of a process, which stays valid after the process has exited.

    Raises
    ------
    ProcessLookupError
        If there is none with this pid.
    PermissionError
        If it belongs to another user.
    """

    def __init__(self, pid: int, *, may_end: bool = False) -> None:
        access = _winapi.SYNCHRONIZE | _QUERY_LIMITED_INFORMATION | (may_end and _TERMINATE)
        self._pid = pid
        try:
            self._handle = _winapi.OpenProcess(access, False, pid)  # noqa: FBT003
        except OSError as error:
            if error.winerror == _ERROR_INVALID_PARAMETER:
                raise ProcessLookupError(f"there is no process {pid}") from None
            raise

    def __enter__(self) -> Handle:
        return self

    def __exit__(self, *_: object) -> None:
        _winapi.CloseHandle(self._handle)

    def has_ended(self) -> bool:
        return _is_set(self._handle)

    def wait(self) -> None:
        _winapi.WaitForSingleObject(self._handle, _winapi.INFINITE)

    def after_end(self, call: Callable[[], object]) -> None:
        """When the process has exited, close this handle and call a function in a thread.

        Each process gets a thread, because one wait takes only 64 handles.
        """

        def follow() -> None:
            with self:
                self.wait()
            call()

        threading.Thread(target=follow, name="parallelz-process", daemon=True).start()

    def _ticks(self) -> list[int]:
        times = [ctypes.c_uint64() for _ in ("creation", "exit", "kernel", "user")]
        _checked(_get_times(self._handle, *map(ctypes.byref, times)))
        return [each.value for each in times]

    def started_s(self) -> float:
        """Return the process's start as a Unix time, which setting the clock does not alter."""
        return (self._ticks()[0] - _TICKS_UNTIL_1970) / _TICKS_PER_S

    def cpu_s(self) -> float:
        """Return the processor time that the process has used, in seconds."""
        return sum(self._ticks()[2:]) / _TICKS_PER_S

    def parent(self) -> int:
        """Return the pid of the process's parent; psutil would list all processes for that."""
        basic = (ctypes.c_size_t * 6)()  # PROCESS_BASIC_INFORMATION
        has_failed = _query(self._handle, 0, basic, ctypes.sizeof(basic), None)
        return 0 if has_failed else int(basic[5])

    def end_by(self, number: int) -> None:
        """Terminate the process at once, with an exit code that names this signal."""
        with contextlib.suppress(PermissionError):  # it is ending already
            _winapi.TerminateProcess(self._handle, _BY_SIGNAL + number)

    def event_name(self, what: int | str) -> str:
        """Return the system-wide name of the event that stands for a signal to this process.

        `what` is the number of the signal, or "running" for the event that detects a kill.
        """
        return rf"Global\parallelz-{self._pid}-{self._ticks()[0]}-{what}"

    def notify(self, number: int) -> bool:
        """Send the process an emulated signal; return False if it has not called `listen`."""
        if not (event := _open_event(_EVENT_MODIFY_STATE, 0, self.event_name(number))):
            return False
        _set_event(event)
        _winapi.CloseHandle(event)
        return True


def _event_of(pid: int, what: int | str) -> int:
    """Return a handle of the event that stands for the signal `what` to a process."""
    with Handle(pid) as process:
        return _checked(_create_event(None, 0, 0, process.event_name(what)))


def listen(take: Callable[[int], object]) -> None:
    """Call a function in another thread with each signal that this process gets.

    This also marks the process as running, for `noticing_kill`.
    """
    events = [_event_of(os.getpid(), number) for number in _SIGNALS]

    def follow() -> None:
        while True:
            found = _winapi.WaitForMultipleObjects(events, False, _winapi.INFINITE)  # noqa: FBT003
            take(_SIGNALS[found - _winapi.WAIT_OBJECT_0])

    threading.Thread(target=follow, name="parallelz-signals", daemon=True).start()
    _set_event(running := _event_of(os.getpid(), "running"))
    atexit.register(_reset_event, running)


@contextlib.contextmanager
def noticing_kill(pid: int) -> Iterator[Callable[[], bool]]:
    """Yield a function that tells whether a process was killed, once it has exited.

    It works for a process that has called `listen`, by checking whether Python's exit handlers
    have run there. The exit code cannot tell, because the killer chooses it. That of the Task
    Manager is 1.
    """
    running = _event_of(pid, "running")
    try:
        yield lambda: _is_set(running)
    finally:
        _winapi.CloseHandle(running)


def decode_exit(code: int) -> int:
    """Return an exit code as POSIX has it: negative for a signal or a crash."""
    if code - _BY_SIGNAL in _SIGNALS:
        return _BY_SIGNAL - code
    return -_CRASHES[code] if code in _CRASHES else code


_own_job = 0


def enter_own_job() -> None:
    """Have all later descendants of this process killed when it ends, in whatever way.

    A program that is started with ``CREATE_BREAKAWAY_FROM_JOB`` stays.
    """
    global _own_job
    job = _checked(_create_job(None, None))  # the only handle, which is never closed
    limits = _ExtendedLimits(_BasicLimits(flags=_KILL_ON_JOB_CLOSE | _BREAKAWAY_OK))
    _checked(_set_job(job, _JOB_EXTENDED_LIMITS, ctypes.byref(limits), ctypes.sizeof(limits)))
    _checked(_assign_job(job, _winapi.GetCurrentProcess()))
    _own_job = job


def is_alone_in_job() -> bool:
    """Return whether this process has its own Windows job object, with no other member.

    A job object holds a process and its later descendants, unless they break away. So True
    normally means that this process has no children, which saves a slow search through all
    processes.
    """
    words = (DWORD * 12)()  # JOBOBJECT_BASIC_ACCOUNTING_INFORMATION
    if _own_job:
        _query_job(_own_job, _JOB_ACCOUNTING, words, ctypes.sizeof(words), None)
    return bool(words[_ACTIVE_PROCESSES] == 1)


def has_console() -> bool:
    """Return whether this process has a console, with or without a window."""
    return bool(_console_code_page())
