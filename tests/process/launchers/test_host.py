"""Clusters on another host, through a real sshd and a line that is slow and breaks."""

from __future__ import annotations

import json
import os
import re
import signal
import subprocess
import sys
import time
import urllib.request
import warnings
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import psutil
import pytest
from helpers_processes import words_of
from helpers_site import HOST, PYTHON, TIMEOUT_S, Centre, running_centre, wait_until
from helpers_slurm import CPU_COUNT, Slurm, running_slurm
from helpers_terminal import Terminal

from parallelz import (
    Client,
    Cluster,
    ClusterError,
    ClusterWarning,
    ConnectionFileError,
    Pool,
    settings,
)
from parallelz.cluster import ClusterRunning
from parallelz.system.processes.pids import process_started, wait_for_end
from parallelz.transport.login import greeting, visit
from parallelz.transport.login.multiplexer import Stream

pytestmark = [
    pytest.mark.service,
    pytest.mark.filterwarnings("ignore:the controller has not answered"),  # during a break
]

TUTORIAL = Path(__file__).parents[3] / "docs" / "batch.md"
IPCLUSTERZ = [sys.executable, "-m", "parallelz.cli.ipclusterz"]
# In the watcher, the notice about the queue then comes later than the default timeout.
SHORT_DEFAULTS = """\
from parallelz.cluster.local import LocalControl
from parallelz.launch import launcher

def wait(self, *args, original=LocalControl.wait_for_engines, **options):
    self.engine_timeout = 1.0
    original(self, *args, **options)

LocalControl.wait_for_engines = wait
launcher.QUEUE_NOTICE_S = 1.5
"""
NO_QUEUE_NOTICE = "from parallelz.launch import launcher; launcher.QUEUE_NOTICE_S = 1e9"
# The idle time begins only when the test's client has connected.
LATE_IDLE_TIME = """\
import __main__ as watcher, os, time

def wait(*args, original=watcher.wait_until_abandoned):
    while not os.path.exists("connected"):
        time.sleep(0.05)
    original(*args)

watcher.wait_until_abandoned = wait
"""


@pytest.fixture
def centre(tmp_path: Path) -> Iterator[Centre]:
    with running_centre(tmp_path) as running:
        yield running


@pytest.fixture(scope="module")
def own_slurm(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Slurm]:
    with running_slurm(tmp_path_factory.mktemp("slurm")) as running:
        yield running


@pytest.fixture
def slurm(own_slurm: Slurm, centre: Centre) -> Slurm:
    """Return a Slurm that only the login shells of the centre know."""
    with (centre.home / ".profile").open("a") as file:
        file.write(f"export SLURM_CONF={own_slurm.environment['SLURM_CONF']}\n")
    wait_until(lambda: not own_slurm.run("squeue", "-h"))  # jobs of an earlier test
    return own_slurm


def cluster_there(**options: Any) -> Cluster:
    return Cluster(**{"host": HOST, "python": PYTHON, "n": 1, **options})


def output_of(*command: str, status: int = 0) -> str:
    done = subprocess.run(
        command, capture_output=True, text=True, timeout=TIMEOUT_S, check=False
    )
    assert done.returncode == status, done.stderr
    return done.stdout + done.stderr


def test_one_login_serves_a_cluster_and_all_its_clients(centre: Centre) -> None:
    setup = "module load solver\nexport LICENCE=s3cret"
    cluster = cluster_there(setup=setup)
    with cluster as rc, Client(host=HOST) as other:
        assert other[0].apply_sync(os.getenv, "SOLVER") == "7"
        set_id = Cluster.from_file(host=HOST).start_engines_sync(1, labels=["late"])
        cluster.wait_for_engines_sync(rc, 2)
        assert cluster.engine_sets[set_id].state == "running"
        assert "host='there'" in repr(cluster)
        assert "engine set 2" in cluster._repr_html_()
        cluster.stop_engines_sync(set_id)
        assert rc.ids == [0]
        cluster.signal_engines_sync(signal.SIGCONT)
        with pytest.raises(ClusterRunning, match="on there: a cluster is already running"):
            cluster_there(setup=setup, cluster_id="").start_cluster_sync()
        watcher = psutil.Process(cluster.to_dict()["watcher"]["pid"])
        for process in watcher, *psutil.Process().children(recursive=True):
            assert not re.search(
                f"s3cret|{rc.connection.info.token}", " ".join(words_of(process))
            )
    assert not centre.is_running()
    assert centre.login_count() == 1


def test_no_result_is_lost_wherever_the_line_breaks(centre: Centre) -> None:
    log = centre.home / "started"

    def echo(data: bytes) -> bytes:
        with log.open("a") as file:
            file.write("x")
        return data

    items = [os.urandom(20_000) for _ in range(40)]
    with cluster_there(controller_ip="127.0.0.1") as rc:
        centre.cut_after(300_000, 1_000_000)
        centre.cut()
        assert rc.load_balanced_view().map_async(echo, items).get(TIMEOUT_S) == items
    assert len(log.read_text()) == len(items)
    assert centre.login_count() == 4


@pytest.mark.extended
def test_a_method_runs_once_although_its_reply_is_lost(
    centre: Centre, monkeypatch: pytest.MonkeyPatch
) -> None:
    receive, cuts = Stream.receive, [b"socket_dir"]

    def lose_reply(stream: Stream, timeout_s: float) -> bytes:
        message = receive(stream, timeout_s)
        if cuts and cuts[0] in message:
            cuts.pop()
            centre.cut()
            return b""
        return message

    monkeypatch.setattr(Stream, "receive", lose_reply)
    cluster = cluster_there().start_cluster_sync()
    cuts.append(b"socket_dir")
    cluster.start_engines_sync(1)
    assert (cluster.cluster_id, list(cluster.engine_sets)) == ("", ["1", "2"])
    cuts.append(b"socket_dir")
    cluster.stop_cluster_sync()
    assert not centre.is_running()
    assert centre.login_count() == 4


def test_a_refused_login_waits_for_the_user_who_learns_of_the_end(
    centre: Centre, caplog: pytest.LogCaptureFixture
) -> None:
    keys = centre.server.directory / "authorized_keys"
    with Cluster(n=1, profile_dir=centre.profile_dir):  # as if by hand
        rc = Client(host=HOST)
        hidden = keys.rename(centre.home / "keys")
        centre.cut()
        wait_until(lambda: "To log in again, call Client(host='there')" in caplog.text)
        result = rc[0].apply_async(abs, -1)
    hidden.rename(keys)
    with pytest.raises(ConnectionFileError, match=r"no cluster is running.*parallelz\.load"):
        Client(host=HOST)
    with rc, pytest.raises(ClusterError, match="the cluster has ended"):
        result.get(TIMEOUT_S)


@pytest.mark.extended
@pytest.mark.filterwarnings("ignore:.*no engine has")
def test_a_cluster_stops_when_it_has_neither_clients_nor_tasks(centre: Centre) -> None:
    centre.configure(LATE_IDLE_TIME)
    timeout_s = 2
    cluster = cluster_there(abandon_timeout=timeout_s, n_max=2, shutdown_atexit=False)
    with cluster.start_and_connect_sync() as rc:
        (centre.home / "connected").touch()
        rc[0].apply_async(os.system, f"sleep {2 * timeout_s}; touch ~/finished")
        rc.load_balanced_view(labels=["no engine has this"]).apply_async(abs, 1)
    wait_until(lambda: not centre.is_running())
    assert (centre.home / "finished").exists()
    assert "without a task or a client" in (centre.profile_dir / "log/watcher.log").read_text()
    cluster.stop_cluster_sync()


@pytest.mark.parametrize(
    ("options", "said"),
    [
        ({"host": "down"}, "cannot log in to down: .*Connection refused"),
        ({"host": f"nobody@{HOST}"}, "Permission denied.*second factor"),
        ({"python": "~/none"}, "cannot run ~/none on there.*uv venv --python 3"),
        ({"setup": "module load slover"}, "no module slover.*this line: module load slover"),
        ({"python": "~/bare"}, "cannot import parallelz.*your copy of parallelz"),
        ({"setup": "export PYTHONPATH=~/old"}, r"has parallelz 0\.2\.0, but.*docs/batch.md"),
        ({"engines": "slurm", "setup": "PATH=/nowhere"}, "on there: .*sbatch.*setup"),
        ({"controller": "ssh"}, "not both"),
        ({"host": None}, "python has no effect"),
    ],
)
def test_a_failed_start_names_its_cause(
    centre: Centre, options: dict[str, Any], said: str
) -> None:
    (centre.home / "bare").write_text(f'#!/bin/sh\nexec {sys.executable} -S "$@"\n')
    (centre.home / "bare").chmod(0o700)
    (centre.home / "old").mkdir()
    (centre.home / "old" / "parallelz.py").write_text("__version__ = '0.2.0'")
    with pytest.raises(ClusterError, match=f"(?s){said}"):
        cluster_there(**options).start_and_connect_sync()
    assert not centre.is_running()
    assert centre.login_count() <= 1


def test_a_profile_that_ends_the_shell_is_named(centre: Centre) -> None:
    (centre.home / ".profile").write_text("hidden=exec; $hidden true\n")
    with pytest.raises(ClusterError, match="login profile there starts another program"):
        cluster_there().start_cluster_sync()


def test_another_python_is_refused(centre: Centre, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(greeting, "OWN_PYTHON", "3.99")
    with pytest.raises(ClusterError, match=r"(?s)is Python 3\.1.*uv venv --python 3\.99"):
        cluster_there().start_cluster_sync()


def test_another_login_node_is_named(centre: Centre) -> None:
    """The files of a cluster are changed, as if another node had written them."""
    with Cluster(n=1, profile_dir=centre.profile_dir) as rc:
        paths = rc.cluster.cluster_file, rc.cluster.client_connection_file
        texts = {path: path.read_text() for path in paths}
        try:
            for path, text in texts.items():
                path.write_text(re.sub(r'("host(_id)?": )".*"', r'\1"login2"', text))
            for attach in Client, Cluster.from_file:
                with pytest.raises(ClusterError, match="runs on the node login2, but this"):
                    attach(host=HOST)
        finally:
            for path, text in texts.items():
                path.write_text(text)


def test_ssh_asks_at_a_terminal_and_survives_ctrl_c(centre: Centre) -> None:
    output_of("ssh-keygen", "-p", "-a1", "-N", "open sesame", "-f", str(centre.server.key))
    program = f"""if True:
        import fcntl, termios, time
        from parallelz.transport.login.visit import Site, Visit
        fcntl.ioctl(0, termios.TIOCSCTTY, 0)
        with Visit(Site({HOST!r})) as visit:
            try:
                source = "import os, time; os.mkdir('waiting'); time.sleep(600)"
                visit.call("builtins:exec", source)
            except KeyboardInterrupt:
                print("got", visit.call("operator:add", 1, 2))
    """
    with Terminal([sys.executable, "-c", program]) as terminal:
        terminal.wait_until(lambda text: "passphrase" in text)
        terminal.press(b"open sesame\n")
        wait_until((centre.home / "waiting").exists)
        terminal.press(b"\x03")
        terminal.wait_until(lambda text: "got 3" in text)
        assert terminal.wait_end() == 0
    assert centre.login_count() == 1


@pytest.mark.extended
def test_commands_take_a_host(centre: Centre, tmp_path: Path) -> None:
    def ipclusterz(*words: str, status: int = 0) -> str:
        return output_of(*IPCLUSTERZ, *words, "--host", HOST, status=status)

    said = ipclusterz("start", "--Cluster.n=1", "--python", PYTHON, "--daemonize")
    assert "Client(host='there')" in said
    ipclusterz("engines", "-n1", "--daemonize")
    assert json.loads(ipclusterz("status", "-o", "json"))["engine_ids"] == [0, 1]
    with Client(host=HOST) as rc:
        rc[0].apply_sync(abs, -1)
    trace = tmp_path / "trace.json"
    assert ipclusterz("timeline", str(trace)).endswith(f"Wrote 1 task to {trace}\n")
    assert "abs" in trace.read_text()
    command = [*IPCLUSTERZ, "dashboard", "--no-browser", "--port=0", "--host", HOST]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as dashboard:
        try:
            url, token = dashboard.stdout.readline().split()[-1].split("#token=")
            request = urllib.request.Request(
                f"{url}metrics", headers={"Authorization": f"Bearer {token}"}
            )
            opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
            wait_until(lambda: b'state="idle"} 2' in opener.open(request).read())
        finally:
            dashboard.terminate()
    assert "Stopped the cluster" in ipclusterz("stop")
    assert "no cluster is running" in ipclusterz("top", status=11)


@pytest.mark.extended
def test_a_pool_takes_a_host(centre: Centre) -> None:
    with Pool(1, cluster_options={"host": HOST}) as pool:
        assert pool.map(os.getenv, ["HOME"]) == [str(centre.home)]
    assert not centre.is_running()


def on_laptop(centre: Centre, program: str) -> str:
    """Run a program that cannot see the centre's home, in a directory that only it can see."""
    if subprocess.run(["unshare", "--mount", "true"], check=False).returncode:
        pytest.skip("this user cannot hide a directory")
    script = 'mount -t tmpfs none "$0"; cd "$0"; printf %s "$2" >main.py; exec "$1" main.py'
    program = program.replace("me@login", HOST).replace("n_max=16", "n_max=2")
    return output_of(
        "unshare", "--mount", "sh", "-ec", script, str(centre.home), sys.executable, program
    )


def test_the_tutorial_runs_without_shared_files(centre: Centre, slurm: Slurm) -> None:
    section = TUTORIAL.read_text().split("\n## From your laptop\n")[1].split("\n## ")[0]
    evening, morning, later, _ = re.findall(r"(?s)```python\n(.*?)```", section)
    centre.configure(NO_QUEUE_NOTICE)
    assert on_laptop(centre, evening) == ""
    wait_until(lambda: slurm.run("squeue", "-h", "-o", "%T") == "RUNNING")
    assert "328350\n" in on_laptop(centre, morning)
    wait_until(lambda: not slurm.run("squeue", "-h") and not centre.is_running())
    assert "328350\n" in on_laptop(centre, later)
    assert centre.login_count() == 3


@pytest.mark.extended
def test_a_saved_map_has_the_settings_of_a_script_that_has_ended(
    centre: Centre, slurm: Slurm
) -> None:
    evening = """if True:
        import pathlib, parallelz
        source = "STEPS = 1\\ndef drag(x): return 0\\ndef run(x): return STEPS * x, drag(x)"
        pathlib.Path("orbit.py").write_text(source)
        import orbit
        orbit.STEPS, orbit.drag = 5, lambda x: x**2
        print([orbit.run(x) for x in range(3)])
        cluster = parallelz.Cluster(
            host="me@login", engines="slurm", n=1,
            launcher_options={"queue": "closed"}, shutdown_atexit=False,
        )
        lv = cluster.start_cluster_sync().connect_client_sync().load_balanced_view()
        lv.map_async(orbit.run, range(3), save_as="night")
    """
    morning = """if True:
        import parallelz
        cluster = parallelz.Cluster.from_file(host="me@login")
        print(cluster.connect_client_sync().get_result("night").get())
        cluster.stop_cluster_sync()
    """
    centre.configure(NO_QUEUE_NOTICE)
    loop = on_laptop(centre, evening).splitlines()[0]
    wait_until(lambda: slurm.run("squeue", "-h"))
    job = slurm.run("squeue", "-h", "-o", "%F")
    slurm.run("scontrol", "update", f"JobId={job}", "Partition=urgent")  # only now it starts
    assert loop in on_laptop(centre, morning).splitlines()
    wait_until(lambda: not slurm.run("squeue", "-h"))


@pytest.mark.extended
def test_modules_uploads_and_the_cache_need_no_shared_files(centre: Centre) -> None:
    program = """if True:
        import pathlib, parallelz
        source = "import time\\ndef f(x): return x + 1, time.monotonic()"
        pathlib.Path("mine.py").write_text(source)
        import mine
        rc = parallelz.Cluster(host="me@login", n=1).start_and_connect_sync()
        for _ in range(2):
            print(rc.load_balanced_view(cache=True).map_sync(mine.f, [1, 2]))
        pathlib.Path("table.txt").write_text("from the laptop")
        print(rc[0].apply_sync(lambda path: open(path).read(), rc.upload("table.txt")))
    """
    first, second, uploaded, *_ = on_laptop(centre, program).splitlines()
    assert first.startswith("[(2, ")
    assert second == first
    assert uploaded == "from the laptop"
    assert not centre.is_running()


@pytest.mark.extended
def test_a_job_is_replaced_while_the_laptop_is_away(centre: Centre, slurm: Slurm) -> None:
    program = """if True:
        import os, time, parallelz
        cluster = parallelz.Cluster(
            host="me@login", engines="slurm", n=1,
            setup="module load solver", shutdown_atexit=False,
        )
        lv = cluster.start_cluster_sync().connect_client_sync().load_balanced_view(retries=1)
        def solve():
            if not os.path.exists("first"):
                os.mkdir("first")
                time.sleep(600)  # a child could die first, and its retry run in the old job
            os.mkdir("second-" + os.environ["SOLVER"])
        lv.apply_async(solve)
    """
    on_laptop(centre, program)
    wait_until((centre.home / "first").exists)
    slurm.run("sbatch", "-purgent", f"-c{CPU_COUNT}", "-o/dev/null", "--wrap=true")  # preempts
    wait_until((centre.home / "second-7").exists)
    Cluster.from_file(host=HOST).stop_cluster_sync()
    wait_until(lambda: not slurm.run("squeue", "-h"))


def test_a_queued_job_is_awaited_unless_a_timeout_is_set(
    centre: Centre, slurm: Slurm, caplog: pytest.LogCaptureFixture
) -> None:
    centre.configure(SHORT_DEFAULTS)
    cluster = cluster_there(engines="slurm", launcher_options={"queue": "closed"})
    with (
        ThreadPoolExecutor() as threads,
        cluster.start_cluster_sync().connect_client_sync() as rc,
    ):
        try:
            waiting = threads.submit(cluster.wait_for_engines_sync, rc, 1)
            wait_until(lambda: waiting.done() or "Still in the queue: slurm job" in caplog.text)
            cluster.engine_timeout = 0.1
            with pytest.raises(TimeoutError, match=r"not ready in 0\.1 seconds"):
                cluster.wait_for_engines_sync(rc, 1)
            other = Cluster.from_file(host=HOST, config={"Cluster": {"engine_timeout": 0.2}})
            with pytest.raises(TimeoutError, match=r"not ready in 0\.2 seconds"):
                other.wait_for_engines_sync(rc, 1)
            assert not waiting.done()
        finally:
            cluster.stop_cluster_sync()
    assert caplog.text.count("start_cluster_sync().connect_client_sync()") == 1


@pytest.mark.parametrize("n_max", [None, pytest.param(2, marks=pytest.mark.extended)])
def test_tasks_say_why_their_job_is_queued(
    centre: Centre, slurm: Slurm, caplog: pytest.LogCaptureFixture, n_max: int | None
) -> None:
    centre.configure(SHORT_DEFAULTS)
    cluster = cluster_there(engines="slurm", launcher_options={"queue": "closed"}, n_max=n_max)
    cluster.start_cluster_sync()
    reason = "there are no engines, because slurm job "
    with Client(host=HOST) as rc, warnings.catch_warnings(record=True) as caught:
        warnings.simplefilter("always", ClusterWarning)
        result = rc.load_balanced_view().apply_async(abs, -1)
        wait_until(lambda: reason in rc.why(result))
        # A warning is logged if no thread is waiting.
        wait_until(lambda: reason in caplog.text + str([each.message for each in caught]))
    cluster.stop_cluster_sync()


def test_a_job_that_can_never_start_is_not_awaited(
    centre: Centre, slurm: Slurm, caplog: pytest.LogCaptureFixture
) -> None:
    centre.configure(SHORT_DEFAULTS)
    cluster = cluster_there(engines="slurm", launcher_options={"walltime": "8:00:00"})
    # Slurm gives the first reason until its scheduler has seen the job, and then the second.
    advice = r"PartitionConfig\. .* ask for less time|PartitionTimeLimit\. Shorten walltime"
    with pytest.raises(TimeoutError, match=advice):
        cluster.start_and_connect_sync()
    assert "cannot start within the site's limits" in caplog.text


def test_a_name_never_means_a_map_of_the_laptop(centre: Centre) -> None:
    program = """if True:
        import os, parallelz
        os.environ["IPYTHONDIR"] = os.path.abspath("laptop")
        with parallelz.Cluster(n=1) as rc:
            rc.load_balanced_view().map_async(abs, [-1], save_as="night").get()
        cluster = parallelz.Cluster(host="me@login")
        cluster.start_controller_sync()
        try:
            cluster.connect_client_sync().get_result("night")
        except KeyError as error:
            print(error)
    """
    assert "No map is saved under this name on there" in on_laptop(centre, program)


def test_a_late_answer_is_mentioned(
    centre: Centre, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(visit, "NOTICE_S", 0.0)
    source = "import os, time\nwhile not os.path.exists('noticed'): time.sleep(0.05)"
    with ThreadPoolExecutor() as threads, visit.Visit(visit.Site(HOST)) as there:
        late = threads.submit(there.call, "builtins:exec", source)
        wait_until(lambda: "there has not answered" in caplog.text)
        (centre.home / "noticed").touch()
        late.result(TIMEOUT_S)
        assert there.call("operator:neg", 1) == -1
    assert caplog.text.count("there has not answered") == 1


def test_a_refused_job_is_quoted(centre: Centre, slurm: Slurm) -> None:
    with pytest.raises(ClusterError, match=r"(?s)on there: .*nvalid partition"):
        cluster_there(engines="slurm", launcher_options={"queue": "no"}).start_cluster_sync()
    assert not centre.is_running()


def process_of(centre: Centre, part: str) -> psutil.Process:
    facts = json.loads(settings.cluster_file(centre.profile_dir, "").read_text())
    return psutil.Process(facts[part]["pid"])


@pytest.mark.extended
def test_the_successor_of_a_killed_watcher_replaces_jobs_and_the_controller(
    centre: Centre, slurm: Slurm
) -> None:
    def solve() -> str:
        if not os.path.exists("first"):
            os.mkdir("first")
            time.sleep(600)
        return os.environ["SOLVER"]

    cluster = cluster_there(engines="slurm", setup="module load solver")
    with warnings.catch_warnings(), cluster as rc:
        warnings.simplefilter("ignore", ClusterWarning)
        result = rc.load_balanced_view(retries=1).apply_async(solve)
        wait_until((centre.home / "first").exists)
        process_of(centre, "watcher").kill()
        slurm.run("sbatch", "-purgent", f"-c{CPU_COUNT}", "-o/dev/null", "--wrap=true")
        assert result.get(TIMEOUT_S) == "7"
        process_of(centre, "controller").kill()
        assert rc.load_balanced_view().apply_async(abs, -1).get(TIMEOUT_S) == 1
    assert not centre.is_running()
    wait_until(lambda: not slurm.run("squeue", "-h"))


def test_a_visit_replaces_a_watcher_and_its_standby_so_an_idle_cluster_stops(
    centre: Centre, caplog: pytest.LogCaptureFixture
) -> None:
    cluster = cluster_there(n_max=2)
    with cluster.start_and_connect_sync():
        # Only the successor reads this, so the client had all the time to connect.
        centre.configure("c.Cluster.abandon_timeout = 1")
        watcher = process_of(centre, "watcher")
        (standby,) = (each for each in watcher.children() if "standby" in words_of(each))
        started = process_started(watcher.pid)
        standby.kill()
        watcher.kill()
        wait_for_end(watcher.pid, started)
        assert cluster.to_dict()["watcher"]["pid"] != watcher.pid
        assert "another one has taken over" in caplog.text
    wait_until(lambda: not centre.is_running())
    cluster.stop_cluster_sync()


def test_the_wait_without_a_number_is_for_all_engines_there(centre: Centre) -> None:
    cluster = cluster_there()
    with cluster as rc:
        cluster.start_engines_sync(1, startup_code="import time; time.sleep(1)")
        rc.wait_for_engines(timeout=TIMEOUT_S)
        assert rc.ids == [0, 1]
        cluster.start_engines_sync(1, startup_code="import no_such_solver")
        with pytest.warns(ClusterWarning, match="no_such_solver"):
            rc.wait_for_engines(timeout=TIMEOUT_S)
