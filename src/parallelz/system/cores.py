"""The cores that a process may use, and the threads of numerical libraries."""

from __future__ import annotations

import contextlib
import math
import os
import re
import sys
from collections.abc import Iterator, Mapping
from pathlib import Path, PurePosixPath

THREAD_VARIABLES = (
    "OMP_NUM_THREADS",
    "OPENBLAS_NUM_THREADS",
    "MKL_NUM_THREADS",
    "BLIS_NUM_THREADS",
    "VECLIB_MAXIMUM_THREADS",
    "NUMBA_NUM_THREADS",
    "NUMEXPR_NUM_THREADS",
    "POLARS_MAX_THREADS",
    "RAYON_NUM_THREADS",
    "TF_NUM_INTRAOP_THREADS",
    "OPENCV_FOR_THREADS_NUM",
)
"""Numerical libraries read these at import. Most use the first if their own is not set."""

_THREAD_FUNCTIONS = (
    ("MKL_Get_Max_Threads", "MKL_Set_Num_Threads"),
    ("omp_get_max_threads", "omp_set_num_threads"),
    *(
        (
            f"{prefix}openblas_get_num_threads{suffix}",
            f"{prefix}openblas_set_num_threads{suffix}",
        )
        for prefix in ("", "scipy_")
        for suffix in ("", "64_")
    ),
)

_CGROUPS, _MEMBERSHIP = Path("/sys/fs/cgroup"), Path("/proc/self/cgroup")
CORES_VARIABLE = "PARALLELZ_CORES"
JOB_VARIABLES = ("SLURM_JOB_ID", "PBS_JOBID", "LSB_JOBID", "PE_HOSTFILE", "_CONDOR_MACHINE_AD")


def cores() -> int:
    """Return how many cores your code may use, for example as ``-j`` of a program.

    In a task, and in the programs that it starts, that is its flag ``cores``, or else its
    engine's share of the host. Anywhere else it is what this process may use.
    """
    return _number(os.environ.get(CORES_VARIABLE, "")) or usable_core_count()


def usable_core_count(cgroup: Path = _CGROUPS, membership: Path = _MEMBERSHIP) -> int:
    """Return how many cores this process may use.

    That is the smallest of its affinity, the quotas of its cgroups, and the cores that its
    batch job has on this host.
    """
    if sys.platform == "linux":
        counts = [len(os.sched_getaffinity(0)), *_quotas(cgroup, membership)]
    else:
        counts = [os.cpu_count() or 1]
    return max(min(*counts, job_core_count(os.environ) or counts[0]), 1)


def _quotas(root: Path, membership: Path) -> Iterator[int]:
    """Yield the quotas of this process's cgroup and of all above it, in cores (cgroups(7))."""
    for directory, is_version_1 in _cgroups("cpu", root, membership):
        names = ("cpu.cfs_quota_us", "cpu.cfs_period_us") if is_version_1 else ("cpu.max",)
        text = " ".join(_text(directory / name) for name in names)
        if found := re.fullmatch(r"(\d+)\s+(\d+)\s*", text):  # not "max" or -1
            yield math.ceil(int(found[1]) / int(found[2]))


def _cgroups(resource: str, root: Path, membership: Path) -> Iterator[tuple[Path, bool]]:
    """Yield the cgroups that may limit this process, and whether each is of version 1."""
    own = {"": "/", resource: "/"}  # by controller, also its mount point; "" is version 2
    for line in _text(membership).splitlines():
        controllers, _, path = line.partition(":")[2].partition(":")
        own |= {name: path for name in controllers.split(",") if name in own}
    for controller, path in own.items():
        # In a container, the path may be that on the host, and only the top exists.
        group = PurePosixPath(path.lstrip("/"))
        for level in (group, *group.parents):
            yield root / controller / level, bool(controller)


def usable_memory_bytes(cgroup: Path = _CGROUPS, membership: Path = _MEMBERSHIP) -> int:
    """Return the memory of this host, or the limit of the enclosing job or container."""
    limits = [
        _text(directory / ("memory.limit_in_bytes" if is_version_1 else "memory.max")).strip()
        for directory, is_version_1 in _cgroups("memory", cgroup, membership)
    ]
    physical = os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE")
    job_bytes = _slurm_memory_bytes(os.environ) or physical  # many sites do not enforce it
    return min([physical, job_bytes, *(int(limit) for limit in limits if limit.isdigit())])


def _slurm_memory_bytes(environ: Mapping[str, str]) -> int:
    core_count = _number(environ.get("SLURM_CPUS_ON_NODE", ""))
    by_cores = _number(environ.get("SLURM_MEM_PER_CPU", "")) * core_count
    return (_number(environ.get("SLURM_MEM_PER_NODE", "")) or by_cores) * 2**20


def job_name(environ: Mapping[str, str]) -> str:
    """Return what tells the enclosing batch job from others on this host; "" outside a job."""
    grid_engine = environ.get("JOB_ID", "") if "NSLOTS" in environ else ""
    return next(filter(None, map(environ.get, JOB_VARIABLES)), grid_engine)


def job_core_count(environ: Mapping[str, str]) -> int:
    """Return how many cores the enclosing batch job has on this host; 0 outside a job.

    Many sites do not bind jobs to their cores, so the affinity is not reliable.
    """
    # These name the hosts of the job with their cores. The first host runs the script.
    lsf_hosts = environ.get("LSB_MCPU_HOSTS", "")
    sge_hosts = _text(Path(environ["PE_HOSTFILE"])) if "PE_HOSTFILE" in environ else ""
    slot = _text(Path(environ["_CONDOR_MACHINE_AD"])) if "_CONDOR_MACHINE_AD" in environ else ""
    pbs = environ.get("NCPUS") or environ.get("PBS_NUM_PPN", "")  # the latter is Torque's
    return (
        _slurm_core_count(environ)
        or (_number(pbs) if "PBS_JOBID" in environ else 0)
        or _number(lsf_hosts or sge_hosts, after=r"\S+\s+")
        or _number(environ.get("LSB_DJOB_NUMPROC") or environ.get("NSLOTS", ""))
        or _number(slot, after=r"(?ims).*^cpus = ")
    )


def _slurm_core_count(environ: Mapping[str, str]) -> int:
    on_node = _number(environ.get("SLURM_CPUS_ON_NODE", ""))
    per_task = _number(environ.get("SLURM_CPUS_PER_TASK", ""))
    # If srun has started several tasks on this node, they share its cores.
    task_count = len(environ.get("SLURM_GTIDS", "").split(","))
    if on_node:
        return on_node if task_count == 1 else per_task or max(on_node // task_count, 1)
    # The shell of salloc only knows the cores of all nodes, such as 72(x2),36.
    per_node = re.findall(r"(?:^|,)(\d+)", environ.get("SLURM_JOB_CPUS_PER_NODE", ""))
    return min(map(int, per_node), default=per_task)


def _number(text: str, after: str = "") -> int:
    found = re.match(rf"{after}(\d+)", text.strip(), re.ASCII)
    return int(found[1]) if found else 0


def _text(path: Path) -> str:
    try:
        return os.fsdecode(path.read_bytes())
    except OSError:
        return ""


def thread_variables(count: int, given: Mapping[str, str]) -> dict[str, str]:
    """Return the variables for the threads of numerical libraries; those in `given` win.

    PBS and HTCondor set some of them to the cores of the whole job. That is not the user's
    choice for each engine, so it does not count.
    """
    if "PBS_JOBID" in given or "_CONDOR_MACHINE_AD" in given:
        whole_job = str(job_core_count(given))
        given = {name: text for name, text in given.items() if text != whole_job}
    text = given.get(THREAD_VARIABLES[0], "").partition(",")[0]  # only OpenMP has lists
    return {name: given.get(name) or text or str(count) for name in THREAD_VARIABLES}


def loaded_libraries() -> set[str]:
    """Return the paths of the shared libraries in this process; only for Linux."""
    lines = Path("/proc/self/maps").read_text(errors="replace").splitlines()
    return {line[line.index("/") :] for line in lines if ".so" in line and "/" in line}


def limit_loaded_libraries(wanted_count: int, share_count: int) -> None:
    """Limit the threads of the libraries that have read their variables already.

    Without `wanted_count`, a limit that the user has set stays, if it is lower than the share.
    """
    if not wanted_count and any(map(os.environ.get, THREAD_VARIABLES[:3])):
        return
    for path in loaded_libraries():
        if re.search(r"/lib(\w*openblas|mkl_rt|[gi]?omp)[^/]*$", path):
            import ctypes  # slow

            with contextlib.suppress(OSError):  # the file was replaced
                library = ctypes.CDLL(path, os.RTLD_NOLOAD)
                for getter, setter in _THREAD_FUNCTIONS:
                    if hasattr(library, setter):
                        library[setter](wanted_count or min(share_count, library[getter]()))
    if (torch := sys.modules.get("torch")) is not None:
        torch.set_num_threads(wanted_count or min(share_count, torch.get_num_threads()))
