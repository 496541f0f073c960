"""An imitation of macOS for Python on Linux; `run` puts it into every process.

It makes parallelz take its branches for macOS, and takes away what only Linux has. The kernel
is still Linux. So it shows nothing of kqueue, forks that crash, APFS, the sizes of pages and
socket buffers, or BSD's commands.
"""

import _socket
import contextlib
import ctypes
import errno
import fcntl
import fnmatch
import mmap
import os
import posix
import resource
import select
import signal
import struct
import sys
import time

SOCKET_PATH_BYTES_MAX = 103
ONLY_ON_LINUX = [
    (os, "memfd_create MFD_* pidfd_* P_PIDFD eventfd* pipe2 splice copy_file_range unshare"),
    (os, "sched_?etaffinity sched_?etscheduler SCHED_BATCH SCHED_IDLE"),
    (os, "fdatasync posix_fadvise posix_fallocate O_PATH O_TMPFILE O_DIRECT *xattr"),
    (_socket, "SO_PEERCRED TCP_KEEPIDLE TCP_USER_TIMEOUT TCP_INFO TCP_CORK MSG_MORE"),
    (fcntl, "F_?ETPIPE_SZ F_*SEAL*"),
    (mmap, "MAP_POPULATE MADV_REMOVE MADV_*HUGEPAGE MADV_DONTFORK"),
    (resource, "RUSAGE_THREAD prlimit"),
    (select, "epoll EPOLL* POLLRDHUP"),
    (signal, "SIGRT* sigwaitinfo sigtimedwait pidfd_*"),
    (time, "pthread_getcpuclockid CLOCK_BOOTTIME"),
]
ONLY_IN_GLIBC = ("mallopt", "malloc_trim", "memfd_create", "pidfd_open", "prctl", "syscall")
# Their builds for macOS get the same facts in other ways.
MAY_READ_PROC = {"psutil", "threadpoolctl", __name__}
STANDARD_LIBRARY = os.path.dirname(os.__file__)
# One tick later, because Linux rounds the starts of processes down. All processes must agree.
_boot_s = time.time() - time.clock_gettime(time.CLOCK_BOOTTIME) + 1 / os.sysconf("SC_CLK_TCK")
BOOT_S = float(os.environ.setdefault("IMITATED_BOOT_S", str(_boot_s)))


def _package_of(frame):
    return str(frame.f_globals.get("__name__")).split(".")[0]


def _platform_for_caller(name):
    """Tell libraries the truth, because they were built for Linux."""
    if name != "platform":
        raise AttributeError(name)
    caller = sys._getframe(1)
    file = caller.f_code.co_filename
    is_library = "-packages/" in file or file.startswith((STANDARD_LIBRARY, "<frozen"))
    is_misled = not is_library or _package_of(caller) in ("parallelz", "multiprocessing")
    return "darwin" if is_misled else "linux"


def _refuse_if_of_linux(path, caller):
    is_path = isinstance(path, str | bytes | os.PathLike)
    if is_path and (os.fsdecode(path) + "/").startswith(("/dev/shm/", "/proc/", "/sys/")):
        while caller.f_back and _package_of(caller) in sys.stdlib_module_names:
            caller = caller.f_back
        if _package_of(caller) not in MAY_READ_PROC:
            raise OSError(errno.ENOENT, os.strerror(errno.ENOENT), path)


def stat(path, **options):
    """Replace `os.stat`, which raises no audit event."""
    _refuse_if_of_linux(path, sys._getframe().f_back)
    return posix.stat(path, **options)


def _correct_start_times():
    """Make psutil tell when a process began. On Linux, it is up to a second too early."""
    if module := sys.modules.get("psutil._pslinux"):
        module.boot_time = lambda: BOOT_S


def _on_event(event, args):
    match event:
        case "open" | "os.mkdir" | "os.listdir" | "os.scandir":
            _refuse_if_of_linux(args[0], sys._getframe().f_back)
            _correct_start_times()
        case "ctypes.dlsym" if args[1] in ONLY_IN_GLIBC:
            raise AttributeError(f"macOS has no {args[1]}")
        case "socket.bind" | "socket.connect" if args[0].family == _socket.AF_UNIX:
            path = os.fsencode(args[1])
            if len(path) > SOCKET_PATH_BYTES_MAX or path.startswith(b"\0"):
                raise OSError(f"macOS has no socket with such a name: {path!r}")


def _proc_pid_rusage(_library, pid, _flavor, usage):
    """Set `ri_phys_footprint`, which follows a UUID and seven other numbers."""
    try:
        with open(f"/proc/{pid}/statm", "rb") as file:
            pages = [int(word) for word in file.read().split()]
    except OSError:
        return -1
    struct.pack_into("Q", usage, 16 + 7 * 8, (pages[1] - pages[2]) * mmap.PAGESIZE)
    return 0


def _name_prefix_by_link(folder):
    """Imitate Homebrew, whose prefix is a link, while Python imports from the link's target."""
    link = os.path.join(folder, sys.base_prefix.replace("/", "_"))
    with contextlib.suppress(FileExistsError):
        os.symlink(sys.base_prefix, link)
    if sys.prefix == sys.base_prefix:
        sys.prefix = sys.exec_prefix = link
    sys.base_prefix = sys.base_exec_prefix = link


def _imitate():
    if os.access(folder := os.environ.get("IMITATED_OPT", ""), os.W_OK):
        _name_prefix_by_link(folder)
    for module, patterns in ONLY_ON_LINUX:
        for pattern in patterns.split():
            for name in fnmatch.filter(dir(module), pattern):
                delattr(module, name)
    os.__all__ = [name for name in os.__all__ if hasattr(os, name)]
    os.process_cpu_count = os.cpu_count
    os.stat = stat
    for functions in (os.supports_dir_fd, os.supports_fd, os.supports_follow_symlinks):
        functions.add(stat)
    ctypes.CDLL.proc_pid_rusage = _proc_pid_rusage
    del sys.platform
    sys.__getattr__ = _platform_for_caller
    sys.addaudithook(_on_event)


_imitate()
