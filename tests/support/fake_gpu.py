"""A fake of what a map can notice of an NVIDIA GPU: a thread, limited memory, lasting errors.

It computes nothing. `install` compiles a `libcuda.so.1`, so it needs Linux and a C compiler.
The texts of errors are those of torch, and the codes are those of ``cuda.h``.
"""

from __future__ import annotations

import ctypes
import os
import subprocess
import weakref
from pathlib import Path

VARIABLE = "FAKE_GPU_FOLDER"
GIGABYTES = 10
SOURCE = r"""
#define _GNU_SOURCE
#include <poll.h>
#include <pthread.h>
#include <unistd.h>
enum { NOT_INITIALIZED = 3, INVALID_CONTEXT = 201 };
static int owner, lasting;
static __thread int has_context;
static void *idle(void *unused) { for (;;) poll(0, 0, -1); return unused; }
int cuInit(unsigned flags) {
    pthread_t thread;
    if (owner) return owner == getpid() ? 0 : NOT_INITIALIZED;
    owner = getpid();
    pthread_create(&thread, 0, idle, 0);
    return pthread_setname_np(thread, "cuda00001400006");
}
int cuStreamQuery(void *stream) {
    return owner != getpid() ? NOT_INITIALIZED : has_context ? lasting : INVALID_CONTEXT;
}
int fake_launch(int error) { has_context = 1; return lasting = lasting ? lasting : error; }
"""
ASSERT = 710

_held: list[int] = []  # a locked file for each gigabyte of this process
_tensors: weakref.WeakSet[Tensor] = weakref.WeakSet()


class OutOfMemoryError(RuntimeError):
    pass


class AcceleratorError(RuntimeError):
    pass


def install(folder: Path) -> dict[str, str]:
    """Build the driver; return the environment variables of a program that has this GPU."""
    options = ["-shared", "-fPIC", "-pthread", "-Wl,-soname,libcuda.so.1"]
    command = ["cc", "-xc", "-", *options, "-o", str(folder / "libcuda.so.1")]
    subprocess.run(command, input=SOURCE, text=True, check=True)
    return {VARIABLE: str(folder), "CUDA_VISIBLE_DEVICES": "0"}


def start() -> ctypes.CDLL:
    """Start the driver, as `torch.cuda.is_available` does. A fork cannot use it afterwards."""
    driver = ctypes.CDLL(f"{os.environ[VARIABLE]}/libcuda.so.1")
    if driver.cuInit(0):
        raise RuntimeError("Cannot re-initialize CUDA in forked subprocess.")
    return driver


def launch(*, is_wrong: bool = False) -> None:
    """Run a kernel. After a wrong one, all later ones of this process fail."""
    if start().fake_launch(ASSERT if is_wrong else 0):
        raise AcceleratorError("CUDA error: device-side assert triggered")


class Tensor:
    """Takes memory. As with torch, the process keeps it for later tensors, until it exits."""

    def __init__(self, gigabytes: int) -> None:
        launch()
        self.gigabytes = gigabytes
        if not _grow_to(gigabytes + sum(each.gigabytes for each in _tensors)):
            raise OutOfMemoryError(
                f"CUDA out of memory. Tried to allocate {gigabytes:.2f} GiB. GPU 0 has a total"
                f" capacity of {GIGABYTES:.2f} GiB"
            )
        _tensors.add(self)


def _grow_to(gigabytes: int) -> bool:
    import fcntl  # Windows lacks it, and collects the tests

    folder, taken = os.environ[VARIABLE], []
    with open(f"{folder}/lock", "w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        for number in range(GIGABYTES):
            if len(_held) + len(taken) < gigabytes:
                fd = os.open(f"{folder}/gigabyte-{number}", os.O_CREAT | os.O_RDWR)
                try:
                    fcntl.flock(fd, fcntl.LOCK_EX | fcntl.LOCK_NB)
                    taken.append(fd)
                except BlockingIOError:
                    os.close(fd)
        if len(_held) + len(taken) >= gigabytes:
            _held.extend(taken)
            return True
        for fd in taken:
            os.close(fd)
        return False
