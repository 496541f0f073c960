"""Engines with other versions of packages: one warning, and separate results in the cache."""

from __future__ import annotations

import contextlib
import importlib
import os
import shutil
import sys

import pytest

from parallelz import Client, Cluster, CorrectnessWarning, PerformanceWarning
from parallelz.client.cache import surroundings

pytestmark = pytest.mark.process

DIFFERENCE = "gauging 1.0 instead of 2.0"


def install(root, version):
    """Return a folder with this version of the package gauging."""
    folder = root / str(version) / "site-packages"
    (about := folder / f"gauging-{version}.0.dist-info").mkdir(parents=True)
    (about / "METADATA").write_text(f"Name: gauging\nVersion: {version}.0\n")
    (folder / "gauging.py").write_text(
        f"def read(x): return x * {version}\nclass Gauge:\n def read(self): return {version}"
    )
    return folder


@pytest.fixture(scope="module")
def folders(tmp_path_factory):
    root = tmp_path_factory.mktemp("versions")
    return {version: install(root, version) for version in (1, 2)}


@contextlib.contextmanager
def empty_cluster(profile):
    cluster = Cluster(store="none", profile_dir=profile)
    try:
        cluster.start_controller_sync()
        with Client(cluster=cluster) as client:
            yield cluster, client
    finally:
        cluster.stop_cluster_sync()


def start_engine(cluster, folder):
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("PYTHONPATH", str(folder), prepend=os.pathsep)
        cluster.start_engines_sync(1)


@pytest.fixture(scope="module")
def cluster(folders, tmp_path_factory):
    """Engine 0 has version 1, and engine 1 has version 2, like the client."""
    profile = tmp_path_factory.mktemp("profile")
    with empty_cluster(profile) as (made, client), pytest.MonkeyPatch.context() as patch:
        for version, folder in folders.items():
            start_engine(made, folder)
            client.wait_for_engines(version)
        patch.syspath_prepend(folders[2])
        importlib.import_module("gauging")
        yield made
    del sys.modules["gauging"]


@pytest.fixture
def client(cluster):
    with Client(cluster=cluster) as made:
        yield made


def evaluated(source, **names):
    return eval(source, {"__name__": "__main__", "gauging": sys.modules["gauging"], **names})


@pytest.mark.parametrize(
    "call",
    [
        "lv.apply_sync(gauging.read, 1)",
        "lv.apply_sync(lambda: gauging.read(1))",
        "lv.apply_sync(gauging.Gauge().read)",
        "lv.apply_sync(lambda g: g.read(), gauging.Gauge())",
        "lv.map_sync(lambda g: g.read(), [gauging.Gauge()] * 3)[0]",
        "dv.map_sync(lambda g: g.read(), [gauging.Gauge()] * 3)[0]",
    ],
)
@pytest.mark.usefixtures("notices_are_warnings")
def test_one_warning_names_both_versions_of_a_used_package(client, call):
    views = {"lv": client.load_balanced_view([0]), "dv": client[:1]}
    assert client[0].apply_sync(abs, -1) == 1  # without a warning
    with pytest.warns(CorrectnessWarning, match=DIFFERENCE) as told:
        assert [evaluated(call, **views) for _ in range(2)] == [1, 1]
    assert len(told) == 1


@pytest.mark.filterwarnings("ignore:there are no engines")
def test_an_engine_that_joins_later_is_compared(cluster, folders, tmp_path):
    with empty_cluster(tmp_path) as (late, client):
        result = client.load_balanced_view().apply_async(evaluated("lambda: gauging.read(1)"))
        with pytest.warns(CorrectnessWarning, match=DIFFERENCE):  # noqa: PT031
            start_engine(late, folders[1])
            assert result.get() == 1


def cached(client, targets, folder):
    view = client.load_balanced_view(targets)
    result = view.map_async(evaluated("lambda x: gauging.read(x)"), [10], cache=folder)
    return result.get()[0], result.cached_count


@pytest.mark.filterwarnings(f"ignore:.*{DIFFERENCE}")
def test_the_cache_keeps_the_results_of_each_version_apart(client, tmp_path):
    found = [cached(client, [engine], tmp_path) for engine in (0, 1, 0, 1)]
    assert found == [(10, 0), (20, 0), (10, 1), (20, 1)]
    with pytest.warns(PerformanceWarning, match="not being cached: an engine has gauging"):
        assert [cached(client, None, tmp_path)[1] for _ in range(2)] == [0, 0]


@pytest.mark.filterwarnings(f"ignore:.*{DIFFERENCE}")
@pytest.mark.usefixtures("notices_are_warnings")
def test_nothing_is_stored_after_an_upgrade_under_a_running_engine(client, folders, tmp_path):
    client[0].apply_sync(int)  # an engine looks when it turns to another function
    old = folders[1] / "gauging-1.0.dist-info"
    new = old.rename(old.with_name("gauging-3.0.dist-info"))
    try:
        with pytest.warns(PerformanceWarning, match=r"has gauging 3\.0, but 1\.0 was"):
            assert [cached(client, [0], tmp_path)[1] for _ in range(2)] == [0, 0]
    finally:
        new.rename(old)


@pytest.mark.filterwarnings(f"ignore:.*{DIFFERENCE}")
@pytest.mark.usefixtures("notices_are_warnings")
def test_a_hit_before_the_first_engine_warns(client, folders, tmp_path):
    folder = tmp_path / "cache"
    assert cached(client, [1], folder) == (20, 0)
    with empty_cluster(tmp_path / "profile") as (late, rc):
        with pytest.warns(CorrectnessWarning, match="no engine has joined yet"):
            assert cached(rc, None, folder) == (20, 1)
        start_engine(late, folders[1])
        rc.wait_for_engines(1)
        assert cached(rc, None, folder) == (10, 0)


@pytest.mark.service
@pytest.mark.usefixtures("ssh_on_path")
@pytest.mark.filterwarnings(f"ignore:.*{DIFFERENCE}", "ignore:there are no engines")
def test_the_cache_waits_for_an_engine_with_a_setup(client, folders, tmp_path, monkeypatch):
    assert cached(client, [1], tmp_path / "cache") == (20, 0)
    said = tmp_path / "said"
    monkeypatch.setattr(surroundings, "write_safely", lambda _, text: said.write_text(text))
    late = Cluster(
        n=1,
        engines="ssh",
        launcher_options={"hosts": {"there": 1}},
        setup=f"until [ -e {said} ]; do sleep 0.1; done; export PYTHONPATH={folders[1]}",
        controller_ip="127.0.0.1",
        profile_dir=tmp_path / "profile",
    )
    try:
        with late.start_cluster_sync().connect_client_sync() as rc:
            found = [cached(rc, None, tmp_path / "cache") for _ in range(2)]
    finally:
        said.touch()
        late.stop_cluster_sync()
    assert found == [(10, 0), (10, 1)]
    assert "The cache waits for an engine" in said.read_text()


def without_metadata(about):
    shutil.rmtree(about)


def without_a_number(about):
    (about / "METADATA").rename(about / "PKG-INFO")
    about.rename(about.with_name("gauging.egg-info"))


@pytest.mark.parametrize(
    ("change", "named"),
    [(without_metadata, "from '.*site-packages'"), (without_a_number, r"[34]\.0")],
)
def test_packages_without_the_usual_metadata_are_kept_apart(cluster, tmp_path, change, named):
    with empty_cluster(tmp_path / "profile") as (site, rc):
        for count, version in enumerate((3, 4), 1):
            folder = install(tmp_path, version)
            change(folder / f"gauging-{version}.0.dist-info")
            start_engine(site, folder)
            rc.wait_for_engines(count)
        with pytest.warns(CorrectnessWarning, match=f"gauging {named} instead of 2.0"):
            found = [cached(rc, [engine], tmp_path / "cache") for engine in (0, 1, 0, 1)]
    assert found == [(30, 0), (40, 0), (30, 1), (40, 1)]


OPTIONAL_IMPORT = """
def solve(x):
    try:
        import site_solver
    except ImportError:
        return None
    return site_solver.read(x)
"""


def test_versions_of_a_package_that_only_the_engines_have_are_kept_apart(tmp_path):
    main = {"__name__": "__main__"}
    exec(OPTIONAL_IMPORT, main)
    found = []
    with empty_cluster(tmp_path / "profile") as (site, rc):
        for version in (1, 2):
            folder = install(tmp_path, version)
            for path in list(folder.iterdir()):
                path.rename(folder / path.name.replace("gauging", "site_solver"))
            start_engine(site, folder)
            rc.wait_for_engines(version)
        for engine in (0, 1, 0, 1):
            view = rc.load_balanced_view([engine])
            result = view.map_async(main["solve"], [10], cache=tmp_path / "cache")
            found.append((result.get()[0], result.cached_count))
    assert found == [(10, 0), (20, 0), (10, 1), (20, 1)]
