"""Engines share the import of libraries, and compute what they would compute without that."""

import importlib
import importlib.util
import os
import signal
import sys
import time
import warnings

import numpy as np
import numpy.random
import psutil
import pytest
from helpers_launchers import wait_until

from parallelz import Cluster, ClusterError, EngineError
from parallelz.system.machine.cores import THREAD_VARIABLES, usable_core_count
from parallelz.worker import libraries
from parallelz.worker.libraries import LIBRARIES

pytestmark = [
    pytest.mark.process,
    pytest.mark.linux(reason="only Linux preloads"),
]

NOTES_ITS_IMPORT = "import os\npid, home = os.getpid(), os.getenv('MODEL_HOME')\n"


@pytest.fixture
def new_cluster(tmp_path, monkeypatch):
    """Return a maker of clusters that know numpy and a fake library, and run in `tmp_path`."""
    monkeypatch.setattr(libraries, "LIBRARIES", ("numpy", "fake_library"))
    monkeypatch.chdir(tmp_path)
    for name in THREAD_VARIABLES:
        monkeypatch.delenv(name, raising=False)
    return lambda n=1, **options: Cluster(
        n, profile_dir=tmp_path / "p", store="none", **options
    )


@pytest.fixture
def install_fake_library(tmp_path, monkeypatch):
    """Return a function that installs a package, which this program seems to have imported."""

    def install(source):
        file = tmp_path / "site-packages" / "fake_library" / "__init__.py"
        file.parent.mkdir(parents=True)
        file.write_text(source)
        monkeypatch.setenv("PYTHONPATH", str(file.parents[1]), prepend=os.pathsep)
        spec = importlib.util.spec_from_file_location("fake_library", file)
        monkeypatch.setitem(sys.modules, spec.name, importlib.util.module_from_spec(spec))

    return install


def loaded(view, name):
    return view.apply_sync(lambda: name in sys.modules)


def value_in(view, module, name):
    return view.apply_sync(lambda: getattr(sys.modules[module], name))


def blas_threads(view):
    def count():
        import threadpoolctl

        return threadpoolctl.threadpool_info()[0]["num_threads"]

    return view.apply_sync(count)


def replaced(rc):
    """Kill the last engine, and return a view of its replacement."""
    last = rc.ids[-1]
    with pytest.raises(EngineError, match="exit code 3"):
        rc[last].apply_sync(os._exit, 3)
    wait_until(rc, lambda: last + 1 in rc.ids)
    return rc[last + 1]


def test_engines_and_replacements_start_warm_but_differ(new_cluster, monkeypatch):
    monkeypatch.setenv("CUDA_VISIBLE_DEVICES", "3,5")
    cluster = new_cluster(2, gpus_per_engine=1, threads=3)
    with cluster as rc:
        assert loaded(rc[:], "numpy.random") == [True, True]
        numbers = rc[:].apply_sync(lambda: np.random.random())
        cluster.signal_engines_sync(signal.SIGINT)
        assert loaded(new := replaced(rc), "numpy.random")
        assert len({*numbers, new.apply_sync(lambda: np.random.random())}) == 3
        assert sorted(rc[:].apply_sync(os.getenv, "CUDA_VISIBLE_DEVICES")) == ["3", "5"]
        assert rc[:].apply_sync(os.getppid) == [cluster.engine_set.pid] * 2
        assert blas_threads(new) == min(3, len(os.sched_getaffinity(0)))


def test_variables_that_are_set_after_the_import(new_cluster):
    cluster = new_cluster()
    with cluster as rc:
        cluster.start_engines_sync(1, preload=False)
        cluster.wait_for_engines_sync(rc, 2)
        assert loaded(rc[:], "numpy") == [True, False]
        assert blas_threads(rc[0]) == max(usable_core_count() // 2, 1)
        rc[0].apply_sync(lambda: os.environ.update(OPENBLAS_NUM_THREADS="3"))
        assert blas_threads(rc[0]) == 3
        with pytest.warns(
            UserWarning, match="NPY_DISABLE_CPU_FEATURES, which numpy may ignore"
        ):
            rc[0].apply_sync(lambda: os.environ.update(NPY_DISABLE_CPU_FEATURES="AVX2"))


@pytest.mark.usefixtures("notices_are_warnings")
def test_a_path_to_another_copy_of_a_library_warns(new_cluster, tmp_path):
    changes = {
        "restored": "sys.path.insert(0, folder); import numpy; sys.path.pop(0)",
        "slice": "sys.path[:0] = [folder]",
        "sum": "sys.path = [folder] + sys.path",
    }
    with new_cluster() as rc:
        with warnings.catch_warnings(record=True, action="always") as caught:
            path = rc[0].apply_sync(lambda: sys.path.insert(0, "harmless") or sys.path)
        assert (type(path), path[0], caught) == (list, "harmless", [])
        for name, change in changes.items():
            (folder := tmp_path / name).mkdir()
            (folder / "numpy.py").touch()
            with pytest.warns(UserWarning, match=f"{name}/numpy.py on sys.path"):
                rc[0].execute(f"import sys; folder = {str(folder)!r}; {change}", block=True)


def test_startup_code_precedes_all_imports(new_cluster, tmp_path):
    (tmp_path / "model.py").write_text(NOTES_ITS_IMPORT)
    code = "import os, sys; assert 'numpy' not in sys.modules; os.environ['MODEL_HOME'] = 'a'"
    with new_cluster(preload="model", startup_code=code) as rc:
        assert value_in(rc[0], "model", "home") == "a"


@pytest.mark.parametrize("event", ["edited", "server killed"])
def test_a_named_module_is_imported_once_while_that_is_possible(new_cluster, tmp_path, event):
    (tmp_path / "model.py").write_text(NOTES_ITS_IMPORT)
    with new_cluster(2, preload=["model"]) as rc:
        (server_pid,) = set(value_in(rc[:], "model", "pid"))
        assert loaded(rc[0], "numpy")
        if event == "edited":
            (tmp_path / "model.py").write_text(f"{NOTES_ITS_IMPORT}# edited")
        else:
            os.kill(server_pid, signal.SIGKILL)
        new = replaced(rc)
        assert value_in(new, "model", "pid") == new.apply_sync(os.getpid)


@pytest.mark.parametrize(
    "line",
    [
        "import numpy; rng = numpy.random.default_rng()",
        "slot = os.environ['PARALLELZ_ENGINE_SLOT']",
        pytest.param("import random; rng = random.Random()", marks=pytest.mark.extended),
        pytest.param("file = open(__file__)", marks=pytest.mark.extended),
        pytest.param(
            "import threading; threading.Timer(600, int).start()", marks=pytest.mark.extended
        ),
    ],
)
def test_each_engine_imports_a_module_that_cannot_be_shared(new_cluster, tmp_path, line):
    (tmp_path / "model.py").write_text(NOTES_ITS_IMPORT + line)
    with new_cluster(preload=["model"]) as rc:
        assert value_in(rc[0], "model", "pid") == rc[0].apply_sync(os.getpid)
        assert loaded(rc[0], "numpy")


@pytest.mark.parametrize(
    ("source", "startup_code", "reason"),
    [
        ("import lacking", "", "No module named 'lacking'"),
        ("import argparse; argparse.ArgumentParser().parse_args()", "", "reads sys.argv"),
        ("import sys; is_fine = '--fine' in sys.argv", "pass", "reads sys.argv"),
        ("import lacking", "pass", "No module named 'lacking'"),
        ("import os; os.kill(os.getpid(), 9)", "", "crashed: killed by signal 9"),
    ],
)
def test_a_named_module_that_fails_ends_the_start(
    new_cluster, tmp_path, source, startup_code, reason
):
    (tmp_path / "model.py").write_text(source)
    with pytest.raises(ClusterError, match=f"cannot preload 'model': .*{reason}"):
        new_cluster(preload=["model"], startup_code=startup_code).start_and_connect_sync()


@pytest.mark.parametrize(
    "source",
    [
        "1 / 0",
        "import os; os.kill(os.getpid(), 9)",
        pytest.param("import own", marks=pytest.mark.extended),
        pytest.param("import time; time.sleep(600)", marks=pytest.mark.extended),
    ],
)
def test_engines_start_without_a_library_that_fails(
    new_cluster, install_fake_library, tmp_path, source
):
    install_fake_library(source)
    (tmp_path / "own.py").touch()
    cluster = new_cluster(engine_timeout=30)
    with cluster as rc:
        assert not loaded(rc[0], "fake_library")
        assert "cannot preload fake_library" in cluster.engine_set.log.read_text()


def test_a_library_may_have_a_seeded_generator(new_cluster, install_fake_library):
    install_fake_library("import random; default_argument = random.Random(0)")
    with new_cluster() as rc:
        assert loaded(rc[0], "fake_library")


def test_a_file_with_the_name_of_a_library_is_not_run(
    new_cluster, install_fake_library, tmp_path
):
    install_fake_library("")
    (tmp_path / "fake_library.py").write_text("open('ran', 'w').close()")
    with new_cluster() as rc:
        assert loaded(rc[0], "numpy")
    assert not (tmp_path / "ran").exists()


def test_a_cluster_stops_during_an_import(new_cluster, tmp_path):
    source = "import os, time; os.symlink(str(os.getpid()), 'pid'); time.sleep(600)"
    (tmp_path / "model.py").write_text(source)
    cluster = new_cluster(preload="model").start_cluster_sync()
    engines = cluster.engine_set
    while not os.path.islink("pid"):
        time.sleep(0.01)
    cluster.stop_cluster_sync()
    assert engines.poll() == 0
    assert not psutil.pid_exists(int(os.readlink("pid")))


def test_spawned_processes_return_objects_of_the_namespace(new_cluster):
    code = """
import concurrent.futures, multiprocessing, sys
class Point: pass
assert sys.modules["__mp_main__"].Point is Point
with concurrent.futures.ProcessPoolExecutor(1, multiprocessing.get_context("spawn")) as pool:
    name = type(pool.submit(Point).result()).__name__
"""
    with new_cluster(preload="multiprocessing") as rc:
        rc[0].execute(code, block=True)
        assert rc[0]["name"] == "Point"


USES = {
    "numpy.linalg": "m.slogdet(a @ a)[1]",
    "scipy.linalg": "m.lu_factor(a)[0].sum()",
    "pyarrow.csv": "m.read_csv(__import__('io').BytesIO(b'1\\n' * 999)).num_rows",
    "pandas": "m.DataFrame(a).rolling(3).mean().sum().sum()",
    "xarray": "m.DataArray(a).std().item()",
    "sklearn.cluster": "m.KMeans(3, random_state=0).fit(a).inertia_",
    "skimage.filters": "m.gaussian(a).sum()",
    "statsmodels.api": "m.OLS(a[0], a[:, :3]).fit().rsquared",
    "networkx": "m.pagerank(m.path_graph(9))[0]",
    "astropy.units": "(a * m.pc).to(m.lyr).sum().value",
}


SUBPACKAGES = {
    "numpy": "fft ma polynomial random testing",
    "scipy": "fft integrate interpolate io ndimage optimize signal sparse spatial stats",
    "pyarrow": "compute dataset feather parquet",
    "pandas": "api.extensions plotting testing",
    "xarray": "backends plot",
    "sklearn": "datasets decomposition ensemble inspection linear_model manifold metrics"
    " model_selection neural_network pipeline svm",
    "skimage": "color feature io measure morphology restoration segmentation transform",
    "statsmodels": "formula.api stats.api tsa.api",
    "networkx": "algorithms.community",
    "astropy": "convolution coordinates cosmology io.fits modeling stats table time"
    " timeseries wcs",
}


def test_all_libraries_are_tested():
    assert tuple(SUBPACKAGES) == LIBRARIES
    assert tuple(name.partition(".")[0] for name in USES) == LIBRARIES


@pytest.mark.extended
@pytest.mark.parametrize(("name", "use"), USES.items(), ids=USES)
def test_a_library_computes_in_a_fork_with_threads(new_cluster, monkeypatch, name, use):
    pytest.importorskip(name)
    package = name.partition(".")[0]
    monkeypatch.setattr(libraries, "LIBRARIES", (package,))
    popular = [f"{package}.{each}" for each in SUBPACKAGES[package].split()]
    packages = [each for each in popular if hasattr(importlib.import_module(each), "__path__")]

    def compute():
        a = np.random.default_rng(0).random((300, 300))
        return eval(use, {"m": importlib.import_module(name), "a": a})

    cluster = new_cluster(threads=4, engine_timeout=240)
    with cluster as rc:
        assert loaded(rc[0], package), cluster.engine_set.log.read_text()
        assert [each for each in packages if not loaded(rc[0], each)] == []
        assert rc[0].apply_sync(compute) == pytest.approx(compute())
