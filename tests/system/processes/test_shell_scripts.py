"""`setup` runs as at the prompt of a login shell, in jobs and over SSH."""

from __future__ import annotations

import shutil
import subprocess
import sys

import pytest

from parallelz.launch.ssh.engines import LoginOptions, python_script
from parallelz.system.processes.shell_scripts import start_script

pytestmark = [
    pytest.mark.process,
    pytest.mark.skipif(not shutil.which("bash"), reason="there is no bash"),
    pytest.mark.posix(reason="it runs a Bourne shell"),
]

PROFILE = """
echo Welcome; read answer; cd /; export GIVEN=profile
module() { false; [ "$2" = solver ] && export SOLVER=7 || { echo "no $2" >&2; return 3; }; }
"""
ARGUMENTS = ["-Sc", "import os; print(eval(input()))"]


@pytest.fixture(params=["job", "ssh"])
def run(request, tmp_path):
    (tmp_path / ".bash_profile").write_text(PROFILE)
    (tmp_path / "activate").write_text("false\nexport SOLVER=7$1\n")

    def run(setup, question="os.getenv('SOLVER')", python="", directory=""):
        options = {"setup": setup, "python": python, "directory": directory}
        script, first = python_script(LoginOptions(**options), ARGUMENTS)
        if request.param == "job":
            script, first = start_script(ARGUMENTS, is_job=True, **options), b""
        return subprocess.run(
            ["sh", "-c", script],
            input=f"{first.decode()}{question}\n",
            env={"HOME": str(tmp_path), "PATH": "/usr/bin:/bin:/given", "GIVEN": "user"},
            cwd=tmp_path,
            capture_output=True,
            text=True,
            check=False,
        )

    run.kind = request.param
    return run


@pytest.mark.parametrize(
    "setup",
    [
        "module load solver  # it's new",
        "\N{BYTE ORDER MARK}echo noise\r\n\r\nmodule load solver\r\n",
        "source ./activate",
        "set -eu\n# a comment\nexport \\\n  SOLVER=7",
        "if false; then\n  exit 9\nelse\n  module load solver\nfi",
        "cat > file <<'END'\nit's \\n && )\nEND\ntrue &&\nmodule load solver",
        "module load other || true; export SOLVER=7\n  [ -e nothing ] && exit 9",
        "set -e\nhash nothing 2>/dev/null && exit 9\n! true && exit 9\nexport SOLVER=7",
    ],
)
def test_lines_work_as_typed(run, setup):
    done = run(setup)
    assert (done.returncode, done.stdout) == (0, "7\n"), done.stderr
    assert "setup failed" not in done.stderr


@pytest.mark.parametrize(
    "line",
    [
        "exec tcsh",
        '[ -z "$TMUX" ] && exec tmux',
        'SHELL=$(command -v zsh) exec "$SHELL" -l',
        "SHELL='/bin/zsh' ZDOTDIR=${HOME} builtin exec zsh",
        "sh; logout",
        "leave() { exit 1; }; while true; do leave; done",
    ],
)
def test_a_profile_is_read_until_it_would_end_the_shell(run, tmp_path, line):
    (tmp_path / ".bash_profile").write_text(f"{PROFILE}. ~/more\nunset -f module\n")
    (tmp_path / "more").write_text(f"{line}\nunset -f module\n")
    done = run("module load solver\necho once >>count\n! false")
    assert (done.returncode, done.stdout) == (0, "7\n"), done.stderr
    assert (tmp_path / "count").read_text() == "once\n"
    assert done.stderr.count("more would end the shell") == 1
    assert "setup failed with exit code 3" in run("module load other").stderr


@pytest.mark.parametrize("line", ['set -u; [ -z "$PS1" ]', "set -e; [ -e none ] && . none"])
def test_strict_options_of_a_profile_do_not_end_the_shell(run, tmp_path, line):
    (tmp_path / ".bash_profile").write_text(f"{PROFILE}{line}\n")
    done = run("module load solver")
    assert (done.returncode, done.stdout) == (0, "7\n"), done.stderr


def test_other_uses_of_exec_in_a_profile_work(run, tmp_path):
    lines = """
        (exec echo a) >file; exec 3<file; read -u 3 A
        exit_code="docker exec it" B='docker exec it'
        C=${C:-docker exec it}
        [[ b =~ (.) ]]; false c; export SOLVER=$A${BASH_REMATCH[1]}$_$?
    """
    (tmp_path / ".bash_profile").write_text(lines)
    assert run("true").stdout == "abc1\n"


@pytest.mark.parametrize("rest", ["", "; true", " && true"])
def test_a_failed_line_is_reported_with_its_output(run, rest):
    done = run(f"echo well\nmodule load other{rest}\ntrue", "os.getenv('parallelz_failures')")
    line = f"setup failed with exit code 3 in this line: module load other{rest}"
    assert (done.returncode, done.stdout.strip()) == (0, f"{line}\nno other")
    assert done.stderr.splitlines()[-3:] == ["well", "no other", line]


@pytest.mark.parametrize(
    "setup",
    [
        "set -e; trap : EXIT\nsh -c 'echo no other; exit 3'\ntrue",
        "module load other || exit\ntrue",
    ],
)
def test_the_user_can_make_a_failure_fatal(run, setup):
    done = run(setup)
    assert (done.returncode, done.stdout) == (3, "")
    assert "no other\nsetup failed with exit code 3 in this line: " in done.stderr


def test_the_last_command_is_fatal_only_after_a_login(run):
    assert run("true\nfalse\n").returncode == (0 if run.kind == "job" else 1)
    assert run("false; true").returncode == 0


def test_a_strict_script_ends_at_any_failure_and_leaves_no_file(tmp_path):
    options = {"python": "echo", "directory": "", "is_job": False, "is_strict": True}
    script = start_script(["started"], setup="false\ntrue", **options)
    variables = {"HOME": str(tmp_path), "TMPDIR": str(tmp_path), "PATH": "/usr/bin:/bin"}
    done = subprocess.run(["sh", "-c", script], env=variables, capture_output=True, check=False)
    assert (done.returncode, done.stdout, [*tmp_path.iterdir()]) == (1, b"", [])


def test_bad_syntax_and_a_missing_directory_start_nothing(run):
    for done, word in (run("echo 'open"), "'open"), (run("", directory="~/typo"), "typo"):
        assert (done.returncode, done.stdout) == (1, "")
        assert word in done.stderr


def test_the_profile_takes_nothing_away(run):
    done = run("true", "os.getenv('GIVEN'), '/given' in os.getenv('PATH')")
    assert done.stdout == f"{('user' if run.kind == 'job' else 'profile', True)}\n"


def test_an_activated_python_is_used_if_it_has_parallelz(run, tmp_path):
    fake, activate = tmp_path / "my env/python3", 'PATH="$HOME/my env:$PATH"'
    fake.parent.mkdir()
    fake.touch(0o700)
    fake.write_text("#!/bin/sh\necho activated")
    assert run(activate).stdout == run("", python="~/my env/python3").stdout == "activated\n"
    fake.write_text("#!/bin/sh\nexit 1")
    assert run(activate, "os.sys.executable").stdout == f"{sys.executable}\n"


def test_a_job_keeps_a_large_environment(tmp_path):
    (tmp_path / ".bash_profile").write_text(PROFILE)
    given = "it's $HOME \\ `x`\nparallelz_end\n"
    paths = {f"PATH{number}": "/spack:" * 3000 for number in range(8)}
    script = start_script(ARGUMENTS, python="", setup="true", directory="", is_job=True)
    printed = subprocess.check_output(
        ["sh", "-c", script],
        input="os.getenv('GIVEN')\n",
        env={"HOME": str(tmp_path), "PATH": "/usr/bin:/bin", "GIVEN": given, **paths},
        text=True,
    )
    assert printed == f"{given}\n"
