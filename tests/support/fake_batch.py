"""Fakes of the commands of PBS, Grid Engine, LSF and HTCondor, for hosts that have none.

Each is this file under the name of the command. Jobs are real processes of this host, started
at once; what is known of them is in files below ``../fake/<id>/``. Of the options in
scripts, only the output file counts, and on PBS also resources and arrays.

Files of that directory say which system this is (``system``) and make it misbehave: ``fail``
(commands fail with its text), ``garbage`` (they print it), ``hang`` (they do not end), ``hold``
(jobs do not start, for this reason), ``lose`` (jobs are not listed), ``refuse`` (jobs are not
cancelled, for this reason).
"""

from __future__ import annotations

import contextlib
import json
import os
import re
import shlex
import signal
import subprocess
import sys
import time
from pathlib import Path

ROOT = Path(sys.argv[0]).parents[1] / "fake"
SYSTEM = (ROOT / "system").read_text()
OUTPUTS = {
    "pbs": r"(?m)^#PBS -o (.+)",
    "sge": r"(?m)^#\$ -o (.+)",
    "lsf": r"(?m)^#BSUB -oo (.+)",
    "htcondor": r"(?m)^output = (.+)",
}
UNKNOWN = {
    "pbs": ("qstat: Unknown Job Id {}.server", 153),
    "sge": ("", 0),
    "lsf": ("Job <{}> is not found", 255),
    "htcondor": ("", 0),
}


def switch(name: str) -> str | None:
    path = ROOT / name
    return path.read_text() if path.exists() else None


def submit(script: str) -> None:
    job_id = str(sum(path.is_dir() for path in ROOT.iterdir()) + 1)
    job = ROOT / job_id
    job.mkdir()
    found = re.search(OUTPUTS[SYSTEM], script)
    assert found, f"no output file in {script}"
    output = found[1]
    if SYSTEM == "htcondor":
        (arguments,) = re.findall(r"(?m)^arguments = \"(.*)\"$", script)
        quoted = re.fullmatch(r"-c '(.*)'", arguments.replace('""', '"'), re.DOTALL)
        assert quoted, arguments
        script = quoted[1].replace("''", "'")
    else:
        (output,) = shlex.split(found[1])
        output = output.removeprefix(":")
    if array := re.search(r"(?m)^#PBS -J (\d+)-(\d+)", script):
        (job / "element").write_text(script)
        element = shlex.quote(str(job / "element"))
        indices = f"$(seq {array[1]} {array[2]})"
        script = f"for i in {indices}; do PBS_ARRAY_INDEX=$i sh {element} & done; wait"
    (job / "script").write_text(script)
    (job / "variables").write_text(repr(dict(os.environ)))  # which some systems show to all
    if (reason := switch("hold")) is not None:
        (job / "hold").write_text(reason)
    else:
        code = shlex.quote(str(job / "code"))
        run = (
            f"sh {shlex.quote(str(job / 'script'))}; echo $? > {code}.new; mv {code}.new {code}"
        )
        with Path(output).open("ab") as log:
            process = subprocess.Popen(
                ["setsid", "sh", "-c", f"trap '' TERM INT USR1; {run_untrapped(run)}"],
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
            )
        (job / "pid").write_text(str(process.pid))
    said = {
        "pbs": pbs_id(job),
        "sge": job_id,
        "lsf": f"Job <{job_id}> is submitted to default queue <normal>.",
        "htcondor": f"{job_id}.0 - {job_id}.0",
    }
    print(said[SYSTEM])


def is_array(job: Path) -> bool:
    return (job / "element").exists()


def pbs_id(job: Path) -> str:
    return f"{job.name}[].server" if is_array(job) else f"{job.name}.server"


def pbs_resources(job: Path) -> dict[str, str]:
    """Return what a job is granted. Of two requests for a resource, OpenPBS keeps the first."""
    script = (job / ("element" if is_array(job) else "script")).read_text()
    granted: dict[str, str] = {}
    for requests in re.findall(r"(?m)^#PBS -l (\S+)", script):
        for request in requests.split(","):
            name, _, value = request.partition("=")
            granted.setdefault(name, value)
    return granted


def tell_pbs(job: Path, state: str, reason: str) -> None:
    letter = {"waiting": "Q", "running": "B" if is_array(job) else "R"}[state]
    print(f"Job Id: {pbs_id(job)}\n    Job_Name = x\n    job_state = {letter}")
    for name, value in pbs_resources(job).items():
        print(f"    Resource_List.{name} = {value}")
    print(f"    comment = {reason[:20]}\n\t{reason[20:]}\n")


def run_untrapped(run: str) -> str:
    """Return the same, with the usual signals for the script itself."""
    before, _, after = run.partition(";")
    reset = "import os, signal, sys; [signal.signal(n, signal.SIG_DFL) for n in (2, 10, 15)]"
    call = f"{reset}; os.execvp('sh', sys.argv[1:])"
    return f"{shlex.quote(sys.executable)} -c {shlex.quote(call)} {before};{after}"


def state_of(job: Path) -> tuple[str, int | None]:
    if (job / "code").exists():
        return "ended", int((job / "code").read_text())
    if (job / "removed").exists():
        return "ended", None
    return ("waiting" if (job / "hold").exists() else "running"), None


def listed(wanted: list[str]) -> list[Path]:
    known = sorted(
        (path for path in ROOT.iterdir() if path.is_dir()), key=lambda p: int(p.name)
    )
    if switch("lose") is not None:
        known = []
    return [job for job in known if not wanted or job.name in wanted]


def status(wanted: list[str]) -> int:  # noqa: C901 - four systems
    jobs = listed(wanted)
    if SYSTEM == "sge":
        jobs = [job for job in jobs if state_of(job)[0] != "ended"]
        if jobs:
            print(
                "job-ID  prior   name       user         state submit/start at     queue  slots"
            )
            print("-" * 80)
    if SYSTEM == "htcondor":
        tell_condor([condor_facts(job) for job in jobs if state_of(job)[0] != "ended"])
        return 0
    for job in jobs:
        state, code = state_of(job)
        reason = (job / "hold").read_text() if (job / "hold").exists() else ""
        if SYSTEM == "pbs" and state != "ended":
            tell_pbs(job, state, reason)
        elif SYSTEM == "sge":
            letters = {"waiting": "qw", "running": "r"}[state]
            print(
                f"{job.name:>7} 0.55500 parallelz  me  {letters}  11/25/2026 10:00:00  all.q  1"
            )
        elif SYSTEM == "lsf":
            letters = {"waiting": "PEND", "running": "RUN"}.get(state) or (
                "EXIT" if code else "DONE"
            )
            print(f"{job.name}|{letters}|{code or '-'}|-|{reason or '-'}")
    gone = set(wanted) - {job.name for job in jobs}
    if SYSTEM == "pbs":
        gone |= {job.name for job in jobs if state_of(job)[0] == "ended"}
    text, exit_code = UNKNOWN[SYSTEM]
    if gone and text:
        for name in sorted(gone):
            print(text.format(name), file=sys.stderr)
        return exit_code
    return 0


def condor_facts(job: Path) -> dict[str, object]:
    """Return what HTCondor tells of a job; what it does not know is missing or null."""
    state, code = state_of(job)
    facts: dict[str, object] = {"ClusterId": int(job.name), "HoldReason": None}
    if (job / "removed").exists():
        return {**facts, "JobStatus": 3, "RemoveReason": "via condor_rm (by user me)"}
    if state == "ended":
        return {**facts, "JobStatus": 4, "ExitBySignal": False, "ExitCode": code}
    if state == "waiting":
        return {**facts, "JobStatus": 5, "HoldReason": (job / "hold").read_text()}
    return {**facts, "JobStatus": 2}


def tell_condor(jobs: list[dict[str, object]]) -> None:
    if jobs:  # otherwise it prints nothing
        print(json.dumps(jobs, indent=2))


def history(job_id: str) -> int:
    job = ROOT / job_id
    state, code = state_of(job) if job.is_dir() else ("", None)
    if state != "ended" or switch("lose") is not None:
        return 1
    if SYSTEM == "pbs":
        print(f"Job Id: {pbs_id(job)}\n    job_state = F\n    Exit_status = {code or 0}\n")
    elif SYSTEM == "sge":
        print(f"{'=' * 62}\nqname        all.q\nfailed       0\nexit_status  {code or 0}")
    elif SYSTEM == "htcondor":
        tell_condor([condor_facts(job)])
    return 0


def kill(job_ids: list[str], signum: int) -> None:
    for job_id in job_ids:
        job = ROOT / job_id
        if SYSTEM == "htcondor":
            (job / "removed").touch()
        if (job / "hold").exists():
            (job / "hold").unlink()
            (job / "removed").touch()
        elif (job / "pid").exists() and not (job / "code").exists():
            with contextlib.suppress(ProcessLookupError):
                send(int((job / "pid").read_text()), signum)


def send(leader: int, signum: int) -> None:
    """Send it to what the script has become, or for LSF to all processes of the job."""
    if SYSTEM == "lsf" or signum in (signal.SIGTERM, signal.SIGKILL):
        os.killpg(leader, signum)
        return
    children = Path(f"/proc/{leader}/task/{leader}/children").read_text().split()
    os.kill(int(children[0]), signum)


def bare(arguments: list[str]) -> list[str]:
    """Return the numbers of the jobs among the arguments. An array needs its brackets."""
    found = (re.fullmatch(r"(\d+)(\[\])?(\.server)?", text) for text in arguments)
    return [each[1] for each in found if each and bool(each[2]) == is_array(ROOT / each[1])]


def main(name: str, arguments: list[str]) -> int:  # noqa: C901, PLR0912 - one arm a command
    if switch("hang") is not None:
        time.sleep(600)
    if (text := switch("fail")) is not None:
        print(text, file=sys.stderr)
        return 1
    if (text := switch("garbage")) is not None:
        print(text)
        return 0
    match name:
        case "qsub" | "condor_submit":
            submit(Path(arguments[-1]).read_text())
        case "bsub":
            submit(sys.stdin.read())
        case "qstat" if "-x" in arguments:
            return history(bare(arguments)[0])
        case "qacct" | "condor_history":
            return history(bare(arguments)[0])
        case "qstat" if "-j" in arguments:
            reason = (ROOT / arguments[-1] / "hold").read_text()
            print(f"job_number: {arguments[-1]}\nscheduling info:   {reason}")
        case "condor_q" if "-autoformat" in arguments:
            pass  # like a job that has left the queue; tests with real HTCondor cover the rest
        case "qstat" | "bjobs" | "condor_q":
            return status(bare(arguments))
        case "qsig":
            kill(bare(arguments), signal.Signals[arguments[1]])
        case "bkill" if arguments[0] == "-s":
            kill(bare(arguments), signal.Signals[f"SIG{arguments[1]}"])
        case "qdel" | "bkill" | "condor_rm" if (reason := switch("refuse")) is not None:
            print(reason, file=sys.stderr)
            return 1
        case "qdel" | "bkill" | "condor_rm":
            kill(bare(arguments), signal.SIGTERM)
        case _:
            raise AssertionError(f"no fake of {name}")
    return 0


if __name__ == "__main__":
    sys.exit(main(Path(sys.argv[0]).name, sys.argv[1:]))
