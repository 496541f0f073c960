"""Debugging and displays with `parallelz.map`: at a terminal, in a notebook, and in a job."""

import subprocess
import sys

import pytest

pytestmark = [pytest.mark.process, pytest.mark.slow]

TIMEOUT_S = 120

DOUBLE = """
import parallelz
def double(x):
    breakpoint()
    return 2 * x
"""


@pytest.fixture(autouse=True)
def _usual_debugger(monkeypatch):
    monkeypatch.delenv("PYTHONBREAKPOINT", raising=False)


@pytest.mark.posix(reason="needs a pseudo-terminal")
@pytest.mark.filterwarnings("ignore:.*forkpty:DeprecationWarning")
def test_a_breakpoint_opens_the_debugger_in_ipython_at_a_terminal(tmp_path, monkeypatch):
    monkeypatch.setenv("IPYTHONDIR", str(tmp_path))
    pexpect = pytest.importorskip("pexpect")
    (tmp_path / "job.py").write_text(f"{DOUBLE}print(parallelz.map(double, [21, 21], n=1))")
    arguments = ["-m", "IPython", "--simple-prompt", "job.py"]
    with pexpect.spawn(sys.executable, arguments, TIMEOUT_S, cwd=tmp_path) as terminal:
        for line in ("x += 1", "c", "c"):
            terminal.expect_exact("ipdb> ")
            assert b"rc.debug" not in terminal.before
            terminal.sendline(line)
        terminal.expect_exact("[44, 42]")
        terminal.expect(pexpect.EOF)


def test_a_job_skips_breakpoints_and_prints_displays(tmp_path):
    (tmp_path / "job.py").write_text(
        f"{DOUBLE}def show(x):\n    from IPython.display import display\n"
        "    display(double(x))\nparallelz.map(show, range(6), n=2, progress=False)"
    )
    done = subprocess.run(
        [sys.executable, "job.py"],
        cwd=tmp_path,
        input="",
        capture_output=True,
        text=True,
        timeout=TIMEOUT_S,
        check=True,
    )
    assert sorted(map(int, done.stdout.split())) == [0, 2, 4, 6, 8, 10]
    assert done.stderr.count("was skipped") == 1
    assert "This task stopped" not in done.stderr


def test_displays_breakpoints_and_errors_in_a_notebook():
    jupyter = pytest.importorskip("jupyter_client.manager")
    manager, client = jupyter.start_new_kernel(startup_timeout=TIMEOUT_S)

    def run(cell, *answers):
        shown, typed = [], iter(answers)
        client.execute_interactive(
            cell,
            allow_stdin=bool(answers),
            stop_on_error=False,
            output_hook=shown.append,
            stdin_hook=lambda _: client.input(next(typed)),
            timeout=TIMEOUT_S,
        )
        return str([each["content"] for each in shown if each["msg_type"] != "execute_input"])

    try:
        run(f"{DOUBLE}{{}}['an earlier mistake']")
        shown = run("parallelz.map(lambda x: display('a month') or double(x), range(12), n=1)")
        assert (shown.count("a month"), shown.count("was skipped")) == (12, 1)
        assert "TypeError" in run("parallelz.map(double, [1], n=1)", "x = None", "c")
        assert "TypeError" in run("%tb")
        run("%pdb on\nimport random\nrandom.seed(1)")
        assert "pass seed=" in run("parallelz.map(lambda _: random.random(), [1], n=1)")
        assert "424242" in run("parallelz.map(lambda x: 1 / x, [0], n=1)", "p 424241 + 1", "q")
    finally:
        client.shutdown(reply=True, timeout=TIMEOUT_S)
        client.stop_channels()
        manager.finish_shutdown(waittime=TIMEOUT_S)
        manager.cleanup_resources()
