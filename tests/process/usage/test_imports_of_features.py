"""A program imports only the features that it uses, whenever it first uses them."""

import subprocess
import sys

import pytest

pytestmark = pytest.mark.process

UNUSED = (
    "parallelz.cache",
    "parallelz.client.actors",
    "parallelz.client.cache",
    "parallelz.client.executors",
    "parallelz.client.performance",
    "parallelz.client.saved",
    "parallelz.client.sidecars",
    "parallelz.scheduler",
    "parallelz.dashboard",
    "parallelz.sidecars",
    "parallelz.store",
    "IPython",
    "asyncio",
    "sqlite3",
    # Other systems need these two for their sockets and their memory.
    *(("psutil", "zmq") if sys.platform == "linux" else ()),
)

MAPS = {
    "Cluster": "with parallelz.Cluster(n=1) as rc: rc.view().map_sync(lambda x: x, [1])",
    "Pool": "with parallelz.Pool(1) as pool: pool.map(lambda x: x, [1])",
    "map": "parallelz.map(lambda x: x, [1])",
}

LATE_USES = """
import atexit, os, threading
import parallelz

rc = parallelz.Cluster(n=1).start_and_connect_sync()
lv = rc.load_balanced_view()
os.chdir(os.sep)
thread = threading.Thread(target=lambda: print(next(lv.imap(abs, [-1]))))
thread.start()
thread.join()
atexit.register(lambda: print(lv.executor.submit(abs, -2).result(), len(rc.hub_history())))
"""


def run(script, tmp_path, monkeypatch):
    monkeypatch.setenv("IPYTHONDIR", str(tmp_path))
    done = subprocess.run(
        [sys.executable, "-c", script], capture_output=True, text=True, check=False
    )
    assert done.returncode == 0, done.stderr
    return done.stdout.split()


@pytest.mark.parametrize("front", MAPS)
def test_a_plain_map_imports_no_other_feature(front, tmp_path, monkeypatch):
    script = f"import sys, parallelz\n{MAPS[front]}\nprint(*sys.modules)"
    assert set(run(script, tmp_path, monkeypatch)).isdisjoint(UNUSED)


def test_a_first_use_works_in_a_thread_after_chdir_and_at_exit(tmp_path, monkeypatch):
    assert run(LATE_USES, tmp_path, monkeypatch) == ["1", "2", "2"]


INTERRUPTED_IMPORT = """
import sys, parallelz

class CtrlC:
    def find_spec(self, name, *_):
        if name == "datetime":
            sys.meta_path.remove(self)
            raise KeyboardInterrupt

sys.meta_path.insert(0, CtrlC())
try:
    parallelz.Client
except KeyboardInterrupt:
    print(parallelz.Client.__name__)
"""


def test_ctrl_c_during_the_first_use_is_raised_and_crashes_nothing(tmp_path, monkeypatch):
    assert run(INTERRUPTED_IMPORT, tmp_path, monkeypatch) == ["Client"]
