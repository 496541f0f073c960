"""A real Slurm with two nodes, which are both this host, as long as tests need it."""

from __future__ import annotations

import contextlib
import secrets
import tempfile
from collections.abc import Iterator
from pathlib import Path

from helpers_daemons import Daemons, free_ports, need

PROGRAMS = ("munged", "slurmctld", "slurmd", "sbatch", "squeue", "scancel", "scontrol", "sinfo")
PROGRAMS += ("srun",)
PACKAGES = "slurm-wlm, munge"
CPU_COUNT = 16  # what it believes that there is
CONFIGURATION = """
ClusterName=tests
SlurmctldHost=localhost(127.0.0.1)
SlurmctldPort={controller_port}
SlurmdPort={node_port}
SlurmUser=root
AuthType=auth/munge
AuthInfo=socket={public}/munge.socket
CredType=cred/munge
StateSaveLocation={directory}/state
SlurmdSpoolDir={directory}/spool/%n
SlurmctldPidFile={directory}/slurmctld.pid
SlurmdPidFile={directory}/slurmd-%n.pid
SlurmctldLogFile={directory}/slurmctld.log
SlurmdLogFile={directory}/slurmd-%n.log
ProctrackType=proctrack/linuxproc
TaskPlugin=task/none
SelectType=select/cons_tres
SelectTypeParameters=CR_CPU
SlurmdParameters=config_overrides
SchedulerParameters=batch_sched_delay=0,sched_interval=1,sched_min_interval=0
AccountingStorageType=accounting_storage/none
JobCompType=jobcomp/none
JobAcctGatherType=jobacct_gather/none
MpiDefault=none
ReturnToService=2
PreemptType=preempt/partition_prio
PreemptMode=CANCEL
KillWait=2
MinJobAge=300
NodeName=second NodeAddr=127.0.0.1 Port={second_port} CPUs=2 RealMemory=1000 State=UNKNOWN
NodeName=localhost NodeAddr=127.0.0.1 CPUs={cpus} RealMemory=1000 State=UNKNOWN
PartitionName=main Nodes=localhost Default=YES MaxTime=60 State=UP
PartitionName=both Nodes=localhost,second MaxTime=60 State=UP
PartitionName=closed Nodes=localhost MaxTime=60 State=DOWN
PartitionName=lab Nodes=localhost MaxTime=60 State=UP Hidden=YES
PartitionName=urgent Nodes=localhost MaxTime=60 State=UP PriorityTier=2
"""


class Slurm(Daemons):
    """A Slurm of its own. Other users can query it through the files in `public`."""

    def __init__(self, directory: Path, public: Path) -> None:
        configuration = public / "slurm.conf"
        self._socket = public / "munge.socket"
        super().__init__(directory, {"SLURM_CONF": str(configuration)})
        for name in ("state", "spool"):
            (directory / name).mkdir()
        controller_port, node_port, second_port = free_ports(3)
        text = CONFIGURATION.format(
            directory=directory,
            public=public,
            controller_port=controller_port,
            node_port=node_port,
            second_port=second_port,
            cpus=CPU_COUNT,
        )
        configuration.write_text(text)
        configuration.chmod(0o644)
        public.chmod(0o755)
        key = directory / "munge.key"
        key.touch(0o600)
        key.write_bytes(secrets.token_bytes(128))

    def start(self) -> None:
        """Start it, and wait until its nodes can be used."""
        here = self.directory
        files = [f"--{name}-file={here}/munge.{name}" for name in ("pid", "log", "seed")]
        self.start_daemon(
            "munged",
            "--foreground",
            "--force",
            f"--socket={self._socket}",
            f"--key-file={here}/munge.key",
            *files,
        )
        self.wait_until(self._socket.exists)
        self.start_daemon("slurmctld", "-D")
        for node in ("localhost", "second"):
            self.start_daemon("slurmd", "-D", "-N", node)
        self.wait_until(lambda: self.run("sinfo", "-h", "-p", "both", "-o", "%T") == "idle")


@contextlib.contextmanager
def running_slurm(directory: Path) -> Iterator[Slurm]:
    """Run Slurm where it can run; nothing is left of it."""
    need(PROGRAMS, PACKAGES)
    with tempfile.TemporaryDirectory(prefix="slurm-", dir="/tmp") as public:
        slurm = Slurm(directory, Path(public))
        try:
            slurm.start()
            yield slurm
        finally:
            slurm.stop()
