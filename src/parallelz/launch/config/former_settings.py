"""Maps settings of earlier programs to those of parallelz.

Users bring configuration files that they wrote for IPython 0.11 to ipyparallel 8. For a setting
that does not exist here, a hint names the one with the same effect.
"""

from __future__ import annotations

import re

_LISTENING = r"(?:RegistrationFactory|HubFactory|ControllerFactory|IPController(?:App)?)"
_BATCH = r"(?P<system>PBS|SGE|LSF|Slurm|HTCondor)\w*Launcher"

_PATTERNS = {
    r"\w+\.engine_launcher(?:_class)?": "Cluster.engines",
    r"\w+\.controller_launcher(?:_class)?": "Cluster.controller",
    r"(?:Global|IPCluster\w+)\.n": "Cluster.n",
    r"SSH\w*Launcher\.engines": "SSH.hosts",
    r"MPI\w*Launcher\.mpi_cmd": "MPI.mpiexec",
    r"MPI\w*Launcher\.mpi_args": "MPI.args",
    r"MPI\.use": "MPI.mpi",
    rf"{_BATCH}\.queue": r"\g<system>.queue",
    rf"{_BATCH}\.(?:batch_template|template_string)\w*": r"\g<system>.template",
    rf"{_LISTENING}\.(?:ip|client_ip|engine_ip)": "Controller.ip",
    rf"{_LISTENING}\.(?:port|regport)": "Controller.port",
    rf"{_LISTENING}\.location": "Controller.location",
    rf"{_LISTENING}\.reuse_files": "Controller.reuse",
    rf"{_LISTENING}\.db_class": "History.store",
    r"\w+\.scheme(?:_name)?": "Scheduler.scheme",
    r"TaskScheduler\.hwm": "Scheduler.hwm",
    r"IPEngine(?:App)?\.startup_script": "Engine.startup_file",
    r"IPEngine(?:App)?\.startup_command": "Engine.startup_code",
}


def current_name(section: str, option: str) -> str:
    """Return the section and option with the same effect, such as ``SSH.hosts``, or ""."""
    for pattern, today in _PATTERNS.items():
        if found := re.fullmatch(pattern, f"{section}.{option}"):
            return found.expand(today)
    return ""
