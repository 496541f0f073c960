"""Which variables everybody may see."""

from __future__ import annotations

import subprocess
from pathlib import Path

import pytest

from parallelz.launch.batch.environment import (
    chosen_variables,
    inherited_variables,
    private_file,
    public_variables,
    write_private,
)

pytestmark = pytest.mark.posix(reason="Windows has only the local launcher")


@pytest.mark.parametrize(
    "name", ["PATH", "LD_LIBRARY_PATH", "PYTHONPATH", "CONDA_PREFIX", "IPYTHONDIR", "SGE_ROOT"]
)
def test_what_programs_need_is_public(name: str) -> None:
    assert public_variables({name: "x"}) == {name: "x"}


@pytest.mark.parametrize(
    "name",
    ["PARALLELZ_DATABASE_URL", "PGPASSWORD", "AWS_SECRET_ACCESS_KEY", "CONDA_TOKEN", "MY_DATA"],
)
def test_secrets_and_what_nobody_named_are_not(name: str) -> None:
    assert public_variables({name: "x"}) == {}


def test_a_module_does_not_count_as_loaded_without_its_variables() -> None:
    given = {"MODULEPATH": "x", "LOADEDMODULES": "solver", "_LMFILES_": "y", "SOLVER": "7"}
    assert public_variables(given) == {"MODULEPATH": "x"}


def test_all_but_our_secrets_is_inherited() -> None:
    kept = "SCRATCH MY_TOKEN BASH_FUNC_module%% SLURM_ACCOUNT CUDA_VISIBLE_DEVICES PGPASSWORD"
    secrets = "PARALLELZ_DATABASE_URL PARALLELZ_PRIVATE_OPTIONS"
    given = dict.fromkeys(f"{kept} {secrets}".split(), "x")
    assert [*inherited_variables(given)] == kept.split()


def test_an_enclosing_job_keeps_its_size_its_devices_and_its_ranks() -> None:
    kept = "SCRATCH SLURM_CONF SLURM_JWT SLURM_MPI_TYPE SBATCH_ACCOUNT"
    of_job = "SLURM_JOB_ID SLURM_CPU_BIND SRUN_DEBUG PMI_RANK CUDA_VISIBLE_DEVICES TMPDIR"
    given = dict.fromkeys(f"{kept} {of_job}".split(), "x")
    assert [*inherited_variables(given)] == kept.split()


def test_a_shell_reads_what_was_chosen_as_it_was(tmp_path: Path) -> None:
    (tmp_path / "security").mkdir()
    text = "it's $HOME\n`of` \\ lines"
    given = {"MY_A": text, "MY_FUNC%%": "() { :; }", "OTHER": "z"}
    path = private_file(tmp_path, "", "engines-1")
    write_private(path, chosen_variables(given, ["MY_*"]))
    command = ["sh", "-c", f'. {path}; printf %s "$MY_A"']
    done = subprocess.run(command, capture_output=True, text=True, check=True)
    assert (done.stdout, done.stderr) == (text, "")


@pytest.mark.parametrize(
    ("needed", "of_job"),
    [
        ("SLURM_CONF", "SLURM_JOB_ID SLURM_MEM_PER_CPU SLURM_CPU_BIND SLURM_NTASKS_PER_NODE"),
        ("PBS_DEFAULT", "PBS_JOBID PBS_NODEFILE PBS_ARRAY_INDEX PBS_NUM_PPN"),
        ("SGE_CELL", "SGE_O_HOST SGE_TASK_ID SGE_BINDING SGE_HGR_gpu"),
        ("LSF_ENVDIR", "LSB_JOBID LSB_MCPU_HOSTS LSB_DJOB_NUMPROC LSB_AFFINITY_HOSTFILE"),
        ("CONDOR_CONFIG", "_CONDOR_JOB_AD _CONDOR_SCRATCH_DIR _CONDOR_AssignedGPUs"),
    ],
)
def test_a_new_job_inherits_nothing_from_the_job_that_submits_it(
    needed: str, of_job: str
) -> None:
    outside = {needed: "x", "TMPDIR": "/scratch"}
    assert public_variables(outside) == outside
    assert public_variables(outside | dict.fromkeys(of_job.split(), "1")) == {needed: "x"}
