"""Engines as the ranks of one MPI program: ``MPI.COMM_WORLD`` spans them.

They start, live and die together: MPI ends all ranks when one is gone. So there is no
supervisor, and all of them are replaced when one is killed.
"""

from __future__ import annotations

import shutil
import signal
import sys
from collections.abc import Mapping
from pathlib import Path
from typing import Annotated, Any

import msgspec

from parallelz import settings
from parallelz.engine.options import EngineOptions
from parallelz.errors import ClusterError
from parallelz.launch.batch.environment import private_file, with_variables, write_private
from parallelz.launch.launcher import Place
from parallelz.launch.launcher_options import to_options
from parallelz.launch.local.engines import LocalEngines
from parallelz.options.option import Option, as_arguments, as_variables

CRASHES = (
    signal.SIGILL,
    signal.SIGABRT,
    signal.SIGBUS,
    signal.SIGFPE,
    signal.SIGKILL,
    signal.SIGSEGV,
)


class MPIOptions(msgspec.Struct, frozen=True):
    """How the ranks are started."""

    mpiexec: Annotated[
        str, Option("program that starts the ranks: mpiexec, mpirun or srun")
    ] = "mpiexec"
    args: Annotated[
        list[str],
        Option('its arguments in addition to -n, such as ["--hostfile", "hosts"]'),
    ] = []
    mpi: Annotated[
        str,
        Option("module that initialises MPI when imported; mpi4py stands for mpi4py.MPI"),
    ] = "mpi4py"
    python: Annotated[
        str, Option("Python interpreter of the engines", default_means="that of this process")
    ] = ""


def mpi_command(
    place: Place,
    n: int,
    mpi: MPIOptions,
    *,
    log_dir: str,
    engine_options: EngineOptions,
    variables: Path | None = None,
) -> list[str]:
    """Return the command line that starts `n` ranks, each of which is an engine.

    Parameters
    ----------
    variables
        A private file with environment variables for the ranks, which may be on other hosts.
    """
    file = settings.connection_file(place.profile_dir, place.cluster_id, "engine")
    rank = [
        mpi.python or sys.executable,
        "-m",
        "parallelz.engine.process",
        "--mpi",
        mpi.mpi,
        "--file",
        str(file),
        "--wait-s",
        f"{engine_options.file_wait_s:g}",
        "--log-dir",
        log_dir,
        *as_arguments(engine_options),
    ]
    ranks = with_variables(rank, variables) if variables else rank
    return [mpi.mpiexec, "-n", str(n), *mpi.args, *ranks]


class MPIEngines(LocalEngines):
    """A set of engines that are the ranks of one MPI program."""

    name = "mpi"
    linger_s = 0.0
    Options = MPIOptions
    _log_lines_shown = 40  # mpiexec names the cause first, and then explains it at length

    def _configure(self, launcher_options: Mapping[str, Any]) -> None:
        self._mpi = to_options(MPIOptions, launcher_options, "mpi")
        if self.options.memory_limit:
            raise ClusterError(
                "engines of the launcher mpi cannot have a memory limit, because MPI ends all"
                " ranks when one ends"
            )
        self._name = f"MPI program {self._set_id}"

    def _was_killed(self, returncode: int) -> bool:
        # If a signal killed a rank, MPICH returns its number, and Open MPI adds 128.
        return returncode < 0 or returncode % 128 in CRASHES

    def _command(self, log_dir: str) -> list[str]:
        program = self._mpi.mpiexec
        if shutil.which(program) is None:
            raise ClusterError(
                f"there is no program {program!r}: install an MPI, or name its mpiexec in the"
                " option mpiexec of the launcher mpi"
            )
        place, file = self._place, None
        if variables := as_variables(self.options):
            file = private_file(place.profile_dir, place.cluster_id, f"engines-{self._set_id}")
            write_private(file, variables)
        return mpi_command(
            place,
            self.n,
            self._mpi,
            log_dir=log_dir,
            engine_options=self.options,
            variables=file,
        )

    def _private_variables(self) -> dict[str, str]:
        return {}  # not every mpiexec forwards its environment
