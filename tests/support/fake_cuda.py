"""Gives the real torch four imitated GPUs, in a program and in each process that it starts.

Only compiled code is replaced: NVIDIA's two libraries, and the functions of `torch._C` below
`torch.cuda`. So torch itself decides when CUDA starts, and handles devices, seeds and
`empty_cache`. The GPUs compute nothing, so a `Buffer` stands for a tensor, and `launch` for a
kernel. The texts of errors are those of torch, and the codes are those of ``cuda.h``.

`install` needs Linux and a C compiler.
"""

from __future__ import annotations

import ctypes
import os
import shutil
import subprocess
import sys
import threading
import weakref
from collections import defaultdict
from importlib.machinery import PathFinder
from pathlib import Path
from typing import IO, Any

VARIABLE = "FAKE_CUDA_FOLDER"
GIGABYTES = 10  # of each GPU
ASSERT = 710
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
int nvmlInit(void) { return 0; }
int nvmlDeviceGetCount_v2(int *count) { *count = 4; return 0; }
"""

_thread = threading.local()
_held: defaultdict[int, list[IO[str]]] = defaultdict(list)  # by GPU: a lock for each gigabyte
_buffers: weakref.WeakSet[Buffer] = weakref.WeakSet()
_visible: list[int] = []  # as the environment said when the driver started


def install(folder: Path) -> dict[str, str]:
    """Build the libraries; return the environment variables of a program that has the GPUs."""
    site = folder / "site-packages"  # by this name, its modules are not the user's own
    site.mkdir()
    shutil.copy(__file__, site)
    (site / "sitecustomize.py").write_text("import fake_cuda; fake_cuda.wait_for_torch()")
    (folder / "driver").mkdir()  # where the real torch, which needs more of it, does not search
    for path in (folder / "driver" / "libcuda.so.1", site / "libnvidia-ml.so.1"):
        options = ["-shared", "-fPIC", "-pthread", f"-Wl,-soname,{path.name}", "-o", str(path)]
        subprocess.run(["cc", "-xc", "-", *options], input=SOURCE, text=True, check=True)
    paths = {
        name: os.pathsep.join(filter(None, [str(site), os.environ.get(name)]))
        for name in ("PYTHONPATH", "LD_LIBRARY_PATH")
    }
    return {VARIABLE: str(folder), "CUDA_VISIBLE_DEVICES": "0,1,2,3", **paths}


def driver() -> ctypes.CDLL:
    """Start the driver, as any library for GPUs does. A fork cannot use it afterwards."""
    library = ctypes.CDLL(f"{os.environ[VARIABLE]}/driver/libcuda.so.1")
    if library.cuInit(0):
        raise RuntimeError("CUDA error: initialization error")
    _visible[:] = _visible or map(int, os.environ["CUDA_VISIBLE_DEVICES"].split(","))
    return library


def launch(*, is_wrong: bool = False) -> int:
    """Run a kernel, and return on which GPU of the host. After a wrong one, all others fail."""
    import torch

    index = torch.cuda.current_device()
    if driver().fake_launch(ASSERT if is_wrong else 0):
        raise torch.AcceleratorError("CUDA error: device-side assert triggered")
    return _visible[index]


class Buffer:
    """Takes memory, which its process then keeps until `empty_cache`. A copy takes its own."""

    def __init__(self, gigabytes: int) -> None:
        import torch

        self.gpu = launch()
        self.gigabytes = gigabytes
        if not _reserve(self.gpu, _used(self.gpu) + gigabytes):
            raise torch.OutOfMemoryError(
                f"CUDA out of memory. Tried to allocate {gigabytes:.2f} GiB. GPU {self.gpu} has"
                f" a total capacity of {GIGABYTES:.2f} GiB"
            )
        _buffers.add(self)

    def __reduce__(self) -> tuple[object, ...]:
        return Buffer, (self.gigabytes,)


def _used(gpu: int) -> int:
    return sum(each.gigabytes for each in _buffers if each.gpu == gpu)


def _reserve(gpu: int, gigabytes: int) -> bool:
    """Make this process hold so much of a GPU, or else only what it uses, as torch does."""
    import fcntl  # Windows lacks it, and collects the tests

    folder = Path(os.environ[VARIABLE])
    held = _held[gpu]
    with (folder / "lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        for number in range(GIGABYTES):
            if len(held) < gigabytes:
                held.append((folder / f"gigabyte-{gpu}-{number}").open("w"))
                try:
                    fcntl.flock(held[-1], fcntl.LOCK_EX | fcntl.LOCK_NB)
                except BlockingIOError:
                    held.pop().close()
        fits = len(held) >= gigabytes
        if not fits:
            _empty_cache()
    return fits


# -- the compiled part of torch -----------------------------------------------------------


def _empty_cache() -> None:
    for gpu, held in _held.items():
        while len(held) > _used(gpu):
            held.pop().close()


def _count() -> int:
    driver()
    return len(_visible)


def _start() -> None:
    torch = sys.modules["torch"]
    torch.cuda.default_generators = tuple(torch.Generator() for _ in range(_count()))


def _device() -> int:
    return getattr(_thread, "index", 0)


def _exchange(index: int) -> int:
    sys.modules["torch"].cuda.init()
    if index >= _count():
        raise RuntimeError("CUDA error: invalid device ordinal")
    before = _device()
    _thread.index = before if index < 0 else index
    return before


def _replace_compiled(torch: Any) -> None:
    vars(torch._C).update(
        _cuda_init=_start,
        _cuda_getDeviceCount=_count,
        _cuda_getDevice=_device,
        _cuda_setDevice=_exchange,
        _cuda_emptyCache=_empty_cache,
        _cuda_getArchFlags=lambda: None,
    )
    # `torch.cuda` has copied these from `torch._C` during its import.
    vars(torch.cuda).update(
        _exchange_device=_exchange,
        _maybe_exchange_device=_exchange,
        _cudart=torch.cuda._cudart or object(),
    )


class _Finder:
    def find_spec(self, name: str, path: Any, target: object = None) -> Any:
        spec: Any = PathFinder.find_spec(name, path) if name == "torch" else None
        if spec is not None:
            execute = spec.loader.exec_module

            def execute_and_replace(module: Any) -> None:
                execute(module)
                if module.__name__ == "torch":
                    _replace_compiled(module)

            spec.loader.exec_module = execute_and_replace
        return spec


def wait_for_torch() -> None:
    """Replace the compiled functions as soon as this process has imported torch."""
    sys.meta_path.insert(0, _Finder())
