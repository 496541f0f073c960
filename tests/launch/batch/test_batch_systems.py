"""What is said to batch systems, and how their answers are read."""

from __future__ import annotations

import re
import subprocess
from pathlib import Path
from typing import Any

import pytest

from parallelz.engine.options import EngineOptions
from parallelz.errors import ClusterError
from parallelz.launch.batch.htcondor import HTCondor, HTCondorEngines
from parallelz.launch.batch.job import BatchOptions, job_script, spread
from parallelz.launch.batch.lsf import LSF
from parallelz.launch.batch.pbs import PBS
from parallelz.launch.batch.queue import UNSEEN
from parallelz.launch.batch.sge import SGE, SGEOptions
from parallelz.launch.batch.slurm import Slurm, SlurmEngines
from parallelz.launch.batch.system import BatchSystem, Job, Request, clock, to_walltime_s
from parallelz.launch.launcher import LaunchContext

pytestmark = pytest.mark.posix(reason="Windows has only the local launcher")

ALL: tuple[BatchSystem, ...] = (Slurm(), PBS(), SGE(), LSF(), HTCondor())
FULL = Request("work", "/log", 8, 5400, 4000, "long", "physics", "smp")
PLACE = LaunchContext(Path("/p"), "c", None)


def script(system: BatchSystem, gpus_per_engine: float = 0.0, **options: Any) -> str:
    options.setdefault("python", "python3")
    options.setdefault("directory", "/work")
    return job_script(
        system,
        (SGEOptions if system.name == "sge" else BatchOptions)(**options),
        EngineOptions(labels=("gpu",), file_wait_s=90.0, gpus_per_engine=gpus_per_engine),
        4,
        Path("/p/log/engines-1/job-2.log"),
        place=PLACE,
        set_id="1",
    )


COMMAND = (
    "python3 -P -m parallelz.engine.process"
    " --file /p/security/ipcontrollerz-c-engine.json -n 4"
    " --log-dir /p/log/engines-1/job-2 --pass-signals --controller-wait-s 1800 --drain-s 60"
    """ --options '{"labels":["gpu"],"file_wait_s":90.0,"core_share":1,"job_drain_s":60}'"""
)


@pytest.mark.parametrize(
    ("system", "lines"),
    [
        (
            Slurm(),
            [
                "--job-name=work",
                "--output=/log",
                "--nodes=1",
                "--ntasks=1",
                "--cpus-per-task=8",
                "--no-requeue",
                "--time=1:30:00",
                "--mem=4000M",
                "--partition=long",
                "--account=physics",
            ],
        ),
        (
            PBS(),
            [
                "-N work",
                "-V",
                "-j oe",
                "-o /log",
                "-r n",
                "-l select=1:ncpus=8:mem=4000mb",
                "-l walltime=1:30:00",
                "-q long",
                "-A physics",
            ],
        ),
        (
            SGE(),
            [
                "-N work",
                "-V",
                "-S /bin/sh",
                "-j y",
                "-o :/log",
                "-r n",
                "-pe smp 8",
                "-l h_rt=1:30:00",
                "-l h_vmem=500M",
                "-q long",
                "-P physics",
            ],
        ),
        (
            LSF(),
            [
                "-J work",
                "-oo /log",
                "-n 8",
                '-R "span[hosts=1]"',
                "-rn",
                "-W 1:30",
                "-M 4000MB",
                "-q long",
                "-P physics",
            ],
        ),
    ],
    ids=lambda given: getattr(given, "name", ""),
)
def test_all_that_was_asked_for_is_in_the_script(system: BatchSystem, lines: list[str]) -> None:
    prefix = {"slurm": "#SBATCH", "pbs": "#PBS", "sge": "#$", "lsf": "#BSUB"}[system.name]
    assert system.directives(FULL) == [f"{prefix} {line}" for line in lines]


def test_a_description_for_htcondor() -> None:
    text = script(HTCondor(), environment={"A": 'it\'s "so"'}, cores=2, memory="1GB")
    lines = text.splitlines()
    assert "request_cpus = 8" in lines
    assert "request_memory = 4000MB" in lines
    assert lines[-1] == "queue"
    assert lines[-3] == "executable = /bin/sh"


def test_htcondor_runs_the_commands_as_they_were_written(tmp_path: Path) -> None:
    setup = (
        '# it\'s a comment; "100%"\nif true; then\n  A=$(printf \'%s\\t\' "a  b")\nfi\n'
        "B=`echo c`\n"
    )
    text = HTCondor().script([], f"{setup}exec printf '[%s]' \"$A\" '\\0101' $B")
    (arguments,) = re.findall(r'(?m)^arguments = "(.*)"$', text)
    assert "$" not in arguments  # of which HTCondor makes macros
    # In double quotes, then in single ones: both kinds within are doubled.
    quoted = re.fullmatch("-c '(.*)'", arguments.replace('""', '"'))
    assert quoted
    command = ["/bin/sh", "-c", quoted[1].replace("''", "'")]
    done = subprocess.run(command, capture_output=True, text=True, check=True)
    assert done.stdout == "[a  b\t][\\0101][c]"


@pytest.mark.parametrize("system", ALL, ids=lambda system: system.name)
def test_nothing_is_asked_for_that_nobody_wants(system: BatchSystem) -> None:
    text = "\n".join(system.directives(Request("work", "/log", 1)))
    for name in ("time", "mem", "-q", "partition", "ccount", "-W", "-M", "-P", "-A", "h_rt"):
        assert name not in text, name


def test_the_script_becomes_the_supervisor() -> None:
    text = script(Slurm())
    assert text.startswith("#!/bin/sh\n#SBATCH ")
    assert text.endswith(f"\ncd /work || exit 1\nexec {COMMAND}\n")


def test_engines_drain_in_time() -> None:
    assert "--drain-after-s 3540 " in script(Slurm(), walltime="1:00:00")
    assert "--drain-after-s 3000 " in script(Slurm(), walltime=3600, drain_s=600)
    assert "--drain-after-s" not in script(Slurm(), walltime=30)
    lines = ["#PBS -l mem=1gb,walltime=01:00:00", "#$ -l h_rt=3600", "#BSUB -W 1:00"]
    for line in [
        *lines,
        "#SBATCH -t 60",
        "#SBATCH -p long --time=0-1",
        "#SBATCH --time 1:00:00",
    ]:
        assert "--drain-after-s 3540 " in script(Slurm(), directives=[line])


@pytest.mark.parametrize(
    ("system", "line"),
    [
        (Slurm(), "#SBATCH --time=5"),
        (Slurm(), "#SBATCH -G 2"),
        (PBS(), "#PBS -l walltime=1:00:00"),
        (SGE(), "#$ -l h_rt=3600"),
        (LSF(), "#BSUB -W 60"),
    ],
)
def test_a_directive_may_lack_its_prefix(system, line):
    _, bare = line.split(maxsplit=1)
    assert script(system, directives=[bare]) == script(system, directives=[line])


def test_more_directives_and_own_templates(tmp_path: Path) -> None:
    assert "\n#SBATCH --gres=gpu:1\n" in script(Slurm(), directives=["#SBATCH --gres=gpu:1"])
    own = "#!/bin/sh\n#SBATCH -n ${n} --nodes=${n/3} -p {queue}\necho $$HOME\n${command}\n"
    filled = script(Slurm(), template=own, queue="short")
    start = "#!/bin/sh\n#SBATCH -n 4 --nodes=2 -p short\necho $HOME\n"
    assert filled == f"{start}{COMMAND}\n".replace(',"core_share":1', "")
    path = tmp_path / "own.sh"
    path.write_text(own)
    assert script(Slurm(), template=str(path), queue="short") == filled


@pytest.mark.parametrize(
    ("options", "said"),
    [
        ({"walltime": "soon"}, "'soon' is not a walltime"),
        ({"memory": "much"}, "is not a size of memory"),
        ({"template": "/no/such/file"}, "the job template /no/such/file cannot be read"),
        ({"template": "a\n${x}"}, "which is not a field"),
    ],
)
def test_what_makes_no_sense_is_told_before_anything_is_submitted(
    options: dict[str, Any], said: str
) -> None:
    with pytest.raises(ClusterError, match=said):
        SlurmEngines(PLACE, 1, launcher_options=options).start()


def test_options_are_checked_before_anything_starts() -> None:
    with pytest.raises(ClusterError, match="nodes must be 1 or more"):
        SlurmEngines(PLACE, 1, launcher_options={"nodes": 0})
    with pytest.raises(ClusterError, match="has no option 'partition'"):
        SlurmEngines(PLACE, 1, launcher_options={"partition": "x"})


def test_htcondor_has_no_queues() -> None:
    with pytest.raises(ClusterError, match="htcondor has no queues"):
        HTCondorEngines(PLACE, 1, launcher_options={"queue": "long"}).start()


def test_the_parallel_environment_of_grid_engine_can_be_another() -> None:
    assert "\n#$ -pe smp 4\n" in script(SGE())
    assert "\n#$ -pe orte 4\n" in script(SGE(), parallel_environment="orte")
    with pytest.raises(ClusterError, match="slurm has no option 'parallel_environment'"):
        SlurmEngines(PLACE, 1, launcher_options={"parallel_environment": "orte"})


def test_engines_are_spread_evenly() -> None:
    assert spread(10, 4) == [3, 3, 2, 2]
    assert spread(2, 4) == [1, 1]


@pytest.mark.parametrize(
    ("given", "seconds"),
    [
        ("", 0),
        (90, 90),
        ("90", 90),
        ("1:30", 90),
        ("2:00:00", 7200),
        ("1-00:00:00", 86400),
        ("0-12:00", 43200),
        ("2-12", 216000),
        ("0-1:02:03", 3723),
    ],
)
def test_walltimes(given: str | int, seconds: int) -> None:
    assert to_walltime_s(given) == seconds
    assert clock(90061) == "25:01:01"


@pytest.mark.parametrize(
    ("system", "output", "job_id"),
    [
        (Slurm(), "12\n", "12"),
        (Slurm(), "12;cluster\n", "12;cluster"),
        (Slurm(), "sbatch: warning\n13\n", "13"),
        (PBS(), "12.server\n", "12.server"),
        (PBS(), "12[].server\n", "12[].server"),
        (SGE(), "12\n", "12"),
        (SGE(), "12.1-4:1\n", "12"),
        (LSF(), "Job <12> is submitted to queue <normal>.\n", "12"),
        (HTCondor(), "12.0 - 12.0\n", "12"),
        *((system, "out of order", None) for system in ALL),
        *((system, "", None) for system in ALL),
    ],
    ids=lambda given: getattr(given, "name", None),
)
def test_job_ids(system: BatchSystem, output: str, job_id: str | None) -> None:
    assert system.job_id(output) == job_id


QSTAT_F = """\
Job Id: 1.server
    Job_Name = work
    job_state = Q
    comment = Not Running: too
\t much memory

Job Id: 2.server
    job_state = R
    Variable_List = A=b
Job Id: 3.server
    job_state = F
    Exit_status = 271
Job Id: 4.server
    job_state = Y
Job Id: 5.server
    job_state = F
    Exit_status = -1
"""
QSTAT = """\
job-ID  prior   name       user   state submit/start at     queue          slots ja-task-ID
-------------------------------------------------------------------------------------------
      1 0.55500 work       me     Eqw   11/25/2026 10:00:00                    1
      2 0.55500 work       me     r     11/25/2026 10:00:00 all.q@node1        1
"""
# Job 2 runs again after a signal, and job 3 is still being removed.
CONDOR_Q = """\
[
{"ClusterId": 1, "HoldReason": "disk is full", "JobStatus": 5},
{"ClusterId": 2, "ExitBySignal": true, "ExitSignal": 15, "HoldReason": null, "JobStatus": 2},
{"ClusterId": 3, "JobStatus": 3, "RemoveReason": "via condor_rm (by user me)"},
{"ClusterId": 4, "ExitBySignal": false, "ExitCode": 127, "ExitSignal": 9, "JobStatus": 4},
{"ClusterId": 5, "ExitBySignal": true, "ExitSignal": 9, "JobStatus": 4},
{"ClusterId": 6, "JobStatus": 8}
]
"""
BETTER_ANALYZE = """\
Job 015.000 defines the following attributes:

    RequestCpus = 2
    RequestDisk = DiskUsage (kb)
    RequestMemory = 512000 (mb)

The Requirements expression for job 15.000 reduces to these conditions:

         Slots
Step    Matched  Condition
-----  --------  ---------
[0]           3  TARGET.Arch == "X86_64"
[3]           0  TARGET.Disk >= RequestDisk
[5]           0  TARGET.Memory >= RequestMemory

015.000:  Run analysis summary ignoring user priority.  Of 3 machines,
      2 are rejected by your job's requirements
      0 reject your job because of their own requirements
      0 match and are already running your jobs
      1 match but are serving other users
      0 are able to run your job

WARNING:  Be advised:
   No machines matched the jobs's constraints
"""


@pytest.mark.parametrize(
    ("system", "output", "states"),
    [
        (
            Slurm(),
            "1|PENDING|Resources\n2|RUNNING|None\n3|COMPLETED|None\n4|NODE_FAIL|None\n5|PONDERING|None\n"
            "6|PENDING|JobHeldAdmin\n",
            {
                "1": Job("waiting", "Resources"),
                "2": Job("running", "RUNNING"),
                "3": Job("ended", "COMPLETED"),
                "4": Job("ended", "NODE_FAIL"),
                "5": Job("waiting", "in the state PONDERING"),
                "6": Job("held", "JobHeldAdmin"),
            },
        ),
        (
            PBS(),
            QSTAT_F,
            {
                "1.server": Job("waiting", "Not Running: too much memory"),
                "2.server": Job("running"),
                "3.server": Job("ended", "", -15),
                "4.server": Job("waiting", "in the state Y"),
                "5.server": Job("ended", "Exit_status -1 of PBS itself", 1),
            },
        ),
        (
            SGE(),
            QSTAT,
            {
                "1": Job("held", "in the state Eqw"),
                "2": Job("running", "in the state r"),
            },
        ),
        (
            LSF(),
            "1|PEND|-|-|New job is waiting\n2|RUN|-|-|-\n4|DONE|-|-|-\n5|PSUSP|-|-|-\n"
            "3|EXIT|140|TERM_RUNLIMIT: job killed|-\n",
            {
                "1": Job("waiting", "New job is waiting"),
                "2": Job("running"),
                "3": Job("ended", "TERM_RUNLIMIT: job killed", 140),
                "4": Job("ended", "", 0),
                "5": Job("held"),
            },
        ),
        (
            HTCondor(),
            CONDOR_Q,
            {
                "1": Job("held", "disk is full"),
                "2": Job("running"),
                "3": Job("running"),
                "4": Job("ended", "", 127),
                "5": Job("ended", "", -9),
                "6": Job("waiting", "in the state 8"),
            },
        ),
        *((system, "", {}) for system in ALL),
    ],
    ids=lambda given: getattr(given, "name", None),
)
def test_states(system: BatchSystem, output: str, states: dict[str, Job]) -> None:
    assert system.states(output) == states


@pytest.mark.parametrize("system", ALL, ids=lambda system: system.name)
def test_nonsense_is_no_state(system: BatchSystem) -> None:
    with pytest.raises((ValueError, KeyError)):
        system.states("the server is on holiday\n")


def test_ends() -> None:
    shown = "JobId=1 JobState=OUT_OF_MEMORY Reason=OutOfMemory ExitCode=0:9 RunTime=1"
    assert Slurm().end(shown) == Job("ended", "OUT_OF_MEMORY OutOfMemory", -9)
    shown = "JobId=1 JobState=TIMEOUT Reason=TimeLimit ExitCode=0:15"
    assert Slurm().end(shown) == Job("ended", "TIMEOUT TimeLimit", -15)
    assert Slurm().end("") is None
    account = "qname    all.q\nfailed   37  : qmaster enforced h_rt\nexit_status  137\n"
    assert SGE().end(account) == Job("ended", "37  : qmaster enforced h_rt", 137)
    assert HTCondor().end('[{"ClusterId": 1, "ExitCode": 1, "JobStatus": 4}]') == Job(
        "ended", "", 1
    )
    removed = '[{"ClusterId": 1, "ExitCode": 0, "JobStatus": 3, "RemoveReason": "by me"}]'
    assert HTCondor().end(removed) == Job("ended", "by me", -15)
    assert HTCondor().end("") is None


def test_what_htcondor_misses_for_a_job() -> None:
    assert HTCondor().why(BETTER_ANALYZE) == (
        "no machine meets TARGET.Disk >= RequestDisk;"
        " no machine meets TARGET.Memory >= 512000 (mb);"
        " of 3 machines, 2 are rejected by your job's requirements,"
        " 1 match but are serving other users"
    )
    assert HTCondor().why("") == ""


@pytest.mark.parametrize(
    ("state", "told", "exit_code"),
    [
        ("COMPLETED", "0:0", 0),
        ("FAILED", "3:0", 3),
        ("CANCELLED by 1000", "0:0", -15),  # before it started
        ("TIMEOUT", "0:0", -15),
        ("NODE_FAIL", "0:0", 1),
        ("OUT_OF_MEMORY", "0:125", 1),
    ],
)
def test_what_slurm_ends_is_no_success(state: str, told: str, exit_code: int) -> None:
    name = state.split()[0]
    assert Slurm().end(f"{state}|{told}\n") == Job("ended", name, exit_code)  # as sacct says
    shown = f"JobId=1 JobState={name} Reason=None ExitCode={told}"
    assert Slurm().end(shown) == Job("ended", name, exit_code)


@pytest.mark.parametrize("system", ALL, ids=lambda system: system.name)
def test_a_path_may_have_blanks(system: BatchSystem) -> None:
    log = "/home/my lab/50% of $5/job.log"
    line = next(line for line in system.directives(Request("x", log, 1)) if "my lab" in line)
    assert line in {
        '#SBATCH --output="/home/my lab/50%% of $5/job.log"',
        f'#PBS -o "{log}"',
        f'#$ -o ":{log}"',
        f'#BSUB -oo "{log}"',
        "output = /home/my lab/50% of $(DOLLAR)5/job.log",
    }


def test_a_path_for_which_systems_have_no_rule_is_refused() -> None:
    with pytest.raises(ClusterError, match="slurm cannot use the path"):
        Slurm().directives(Request("x", '/a "b" c\'s/job.log', 1))


def test_jobs_that_are_forgotten_are_no_failure() -> None:
    assert PBS().knows_none("qstat: Unknown Job Id 1.server\n")
    assert LSF().knows_none("Job <1> is not found\n")
    for system in ALL:
        assert not system.knows_none("cannot connect to the server\n")
        assert not system.knows_none("")


def test_a_supervisor_passes_on_only_what_its_engines_do_not_get_anyway() -> None:
    assert "--leave-signals" in script(LSF())
    assert "--pass-signals" not in script(LSF())
    assert "--pass-signals" in script(PBS())


def test_a_walltime_means_the_same_on_lsf_and_warns_if_bsub_would_differ() -> None:
    for walltime in ("12:00:00", "0-12", "0-12:00", 43200):
        assert "#BSUB -W 12:00\n" in script(LSF(), walltime=walltime)
        assert not LSF().walltime_warning(walltime)
    for walltime in ("30:00", "0:30:00"):
        assert "#BSUB -W 0:30\n" in script(LSF(), walltime=walltime)
    assert "write '30:00:00' for hours" in LSF().walltime_warning("30:00")


def test_every_slurm_command_goes_to_the_cluster_of_its_job() -> None:
    slurm = Slurm()
    assert slurm.by_server(["7;gpu", "7", "8;gpu"]) == [["7;gpu", "8;gpu"], ["7"]]
    for job_id, expected in (("7;gpu", ["--clusters=gpu"]), ("7", [])):
        commands = [slurm.cancel_command([job_id]), slurm.signal_command([job_id], "INT")]
        commands += slurm.end_commands(job_id)
        assert {command[-1] for command in commands} == {"7"}
        for command in [*commands, slurm.status_command([job_id], "ada")]:
            assert [word for word in command if "gpu" in word] == expected


@pytest.mark.parametrize(
    ("rows", "state", "is_stuck"),
    [
        (["7_[3-4%2]|PENDING|Resources", "7_1|FAILED|", "7_2|RUNNING|"], "running", False),
        (["7_[2-4]|PENDING|JobHeldUser", "7_1|FAILED|"], "held", True),
        (["7_1|COMPLETED|", "7_2|FAILED|", "70|RUNNING|"], "ended", False),
        (["7+0|COMPLETED|", "7+1|RUNNING|"], "running", False),
        (["7|REVOKED|", "7|RUNNING|"], "running", False),  # in a federation
        (["7|PENDING|PartitionConfig", "7|PENDING|Priority"], "waiting", False),
        (["7|RESV_DEL_HOLD|"], "held", True),
        (["7|PENDING|JobHoldMaxRequeue"], "held", True),
    ],
)
def test_a_slurm_job_ends_with_the_last_of_its_rows(rows, state, is_stuck):
    for each in (rows, rows[::-1]):
        job = Slurm().states("\n".join(each))["7"]
        assert (job.state, job.is_stuck) == (state, is_stuck)


def test_an_array_has_failed_if_any_element_has() -> None:
    assert Slurm().end("COMPLETED|0:0\nFAILED|3:0\nCOMPLETED|0:0\n") == Job(
        "ended", "FAILED", 3
    )
    assert LSF().states("7|EXIT|3|-|-\n7|DONE|-|-|-") == {"7": Job("ended", "", 3)}
    assert LSF().states("7|RUN|-|-|-\n7|EXIT|3|-|-") == {"7": Job("running")}


def test_a_revoked_job_is_judged_by_its_sibling_and_cancelled_if_that_is_silent() -> None:
    revoked = "JobId=7 JobState=REVOKED Reason=None ExitCode=0:0\n"
    completed = revoked.replace("REVOKED", "COMPLETED")
    assert Slurm().end(completed + revoked) == Job("ended", "COMPLETED", 0)
    for alone in (Slurm().end(revoked), Slurm().states("7|REVOKED|")["7"]):
        assert alone is not None
        assert (alone.state, UNSEEN in alone.why) == ("ended", True)


def test_a_wrapper_of_sbatch_may_name_the_cluster_in_words() -> None:
    assert Slurm().job_id("Submitted batch job 77 on cluster gpu\n") == "77;gpu"


def test_only_scontrol_is_believed_if_it_calls_a_job_alive() -> None:
    shown = "JobId=7 JobState=PENDING Reason=Priority ExitCode=0:0"
    assert Slurm().end(shown) == Job("waiting", "Priority")
    assert Slurm().end("RUNNING|0:0\n") is None


def test_variables_do_not_override_what_a_slurm_script_asks_for() -> None:
    text = script(Slurm(), walltime=60, memory="1GB", directives=["#SBATCH -q high -Cbig"])
    dropped = Slurm().overriding_variables(text)
    names = ("TIMELIMIT", "MEM_PER_CPU", "QOS", "CONSTRAINT", "OUTPUT", "JOB_NAME", "WAIT")
    assert dropped >= {f"SBATCH_{name}" for name in names}
    assert not dropped & {"SBATCH_PARTITION", "SBATCH_ACCOUNT", "SBATCH_RESERVATION"}


@pytest.mark.parametrize("system", ALL, ids=lambda system: system.name)
@pytest.mark.parametrize("option", ["queue", "account"])
@pytest.mark.parametrize("text", ["long\necho hello", "a -n 9", "$(id)", "a;b", "-x", "a\n"])
def test_a_name_stays_a_name(system: BatchSystem, option: str, text: str) -> None:
    for template in ("", "#!/bin/sh\necho ${queue} ${account}\n"):
        with pytest.raises(ClusterError, match=f"the option {option}=.* is not a name"):
            script(system, template=template, **{option: text})


def test_usual_names_of_queues_are_accepted() -> None:
    for queue in ("gpu,long", "all.q@@big", "*@node1", "@server", "a100-80g"):
        assert f"#$ -q {queue}\n" in script(SGE(), queue=queue)


@pytest.mark.parametrize("name", ["V=1; echo hello; W", "MY-VAR", "1A", "é", ""])
def test_a_variable_that_no_shell_can_set_is_refused(name: str) -> None:
    with pytest.raises(ClusterError, match="option environment is not the name of a variable"):
        SlurmEngines(PLACE, 1, launcher_options={"environment": {name: "x"}}).start()


@pytest.mark.parametrize(
    ("system", "asked", "own"),
    [
        (Slurm(), "#SBATCH --gres=gpu:2\n", "#SBATCH -G a100:2"),
        (PBS(), "ncpus=4:ngpus=2\n", "#PBS -l select=1:ngpus=8"),
        (SGE(), "#$ -l gpu=2\n", "#$ -l gpu_card=1"),
        (LSF(), '#BSUB -gpu "num=2"\n', "#BSUB -gpu num=2:j_exclusive=yes"),
        (HTCondor(), "request_gpus = 2\n", "request_GPUs = 4"),
    ],
    ids=lambda given: getattr(given, "name", ""),
)
def test_a_job_asks_for_gpus_unless_a_directive_does(
    system: BatchSystem, asked: str, own: str
) -> None:
    assert asked in script(system, 0.5, directives=["#SBATCH --constraint=gpu"])
    assert asked not in script(system, 0.5, directives=[own])
    assert "-g 8\n" in script(system, 2, template="#!/bin/sh\n# -g ${gpus}\n")


@pytest.mark.parametrize(
    ("reason", "is_stuck"),
    [
        ("PartitionConfig", True),
        ("PartitionCpuLimit", True),
        ("PartitionTimeLimit", True),
        ("QOSMaxWallDurationPerJobLimit", True),
        ("AssocMaxMemPerNode", True),
        ("DependencyNeverSatisfied", True),
        ("BadConstraints", True),
        ("AccountNotAllowed", True),
        ("InvalidQOS", True),
        ("MaxMemPerLimit", True),
        ("QOSMinGRES", True),
        ("Dependency", False),
        ("QOSMaxCpuPerUserLimit", False),
        ("PartitionNodeLimit", False),  # nodes may only be down
        ("Priority", False),
    ],
)
def test_slurm_tells_which_jobs_wait_in_vain(reason, is_stuck):
    assert Slurm().states(f"7|PENDING|{reason}|short")["7"].is_stuck == is_stuck
    assert not Slurm().states(f"7|PENDING|{reason}|long,short")["7"].is_stuck


@pytest.mark.parametrize(
    ("directive", "replaced"),
    [
        ("-l select=2:ncpus=8", {"select"}),
        ("#PBS -lselect=2", {"select"}),
        ('-l "walltime=9:00:00"', {"walltime"}),
        ("-q long -l select=2,place=excl,walltime=9:00:00", {"select", "walltime"}),
        ("-l min_walltime=1:00:00", set()),
        ("-v MODE=fast,select=best", set()),
        ("-q long # -l select=2", set()),
        ("##PBS -l select=2", set()),
    ],
)
def test_a_directive_replaces_our_request_on_pbs(directive: str, replaced: set[str]) -> None:
    ours = {"select": "#PBS -l select=1:ncpus=4", "walltime": "#PBS -l walltime=1:00:00"}
    text = script(PBS(), walltime=3600, directives=[directive])
    assert directive in text
    assert {name for name, line in ours.items() if line not in text} == replaced


def test_an_array_of_grid_engine_runs_while_any_element_does() -> None:
    lines = ["job-ID prior name user state", "-----", "9 0.5 x me r", "9 0.0 x me qw"]
    assert SGE().states("\n".join(lines))["9"].state == "running"


@pytest.mark.parametrize(
    ("records", "exit_code"),
    [
        ([("1", 137), ("2", 0)], 137),
        ([("1", 0), ("2", 0)], 0),
        # An earlier job has had the same number.
        ([("undefined", 1), ("1", 0)], 0),
        ([("1", 1), ("undefined", 0)], 0),
    ],
)
def test_an_array_of_grid_engine_has_failed_if_any_element_has(records, exit_code) -> None:
    texts = (
        f"=====\ntaskid  {task}\nfailed  0 \nexit_status  {code} \n" for task, code in records
    )
    assert SGE().end("".join(texts)) == Job("ended", "", exit_code)


def test_the_summary_of_htcondor_may_count_slots():
    summary = (
        "7.000:  Run analysis summary ignoring user priority.  Of 8 slots on 3 machines,\n"
        "      8 slots reject your job because of their own requirements\n"
    )
    assert "of 3 machines, 8 slots reject your job" in HTCondor().why(summary)
