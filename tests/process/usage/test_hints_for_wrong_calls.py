"""Calls that users of other libraries try first name the call that works."""

from __future__ import annotations

from pathlib import Path

import pytest

from parallelz import Client, Cluster

pytestmark = pytest.mark.process


@pytest.mark.parametrize(
    ("guess", "advice"),
    [
        ("Client(cluster)", "cluster.connect_client_sync()"),
        ("Client(4)", "Cluster(n=4)"),
        ("cluster.load_balanced_view()", "cluster.connect_client_sync()"),
        ("type(cluster)(queue='long')", "launcher_options={'queue': ...}"),
        ("Client(n_workers=4)", "Cluster(n=...)"),
        ("type(cluster)(max_workers=4)", "Cluster(n=...)"),
        ("rc.wait_for_workers(2)", "rc.wait_for_engines(n)"),
        ("rc.dashboard_link", "rc.dashboard().url"),
        ("lv.map_sync(abs, [1], batch_size=2)", "chunksize"),
        ("lv.map_async(abs, [1], progress=True)", "wait_interactive"),
        ("lv.map_sync(abs, [1], timeout=60)", "max_runtime"),
        ("cluster.close()", "stop_cluster_sync"),
        ("rc.submit(abs, 1)", "lv.apply_async"),
        ("rc.map_sync(abs, [1])", "rc.load_balanced_view(), then lv.map_sync"),
        ("lv.submit(abs, 1)", "apply_async"),
        ("dv.starmap(pow, [(1, 2)])", "map_sync(f, *zip(*pairs))"),
        ("lv.push({'a': 1})", "rc[:].push"),
        ("lv.map_sync(abs, [1], retries=2)", "lv.with_flags(retries=...).map_sync"),
        ("lv.imap(abs, [1], priority=2)", "lv.with_flags(priority=...).imap"),
        ("lv.map_sync(int, ['f'], base=16)", "functools.partial(f, base=...)"),
        ("dv.execute(abs)", "apply_sync"),
        ("rc.run(abs)", "apply_sync"),
    ],
)
def test_a_guess_names_the_right_call(
    rc: Client, tmp_path: Path, guess: str, advice: str
) -> None:
    names = {"rc": rc, "lv": rc.load_balanced_view(), "dv": rc[:], "Client": Client}
    with pytest.raises((AttributeError, TypeError)) as raised:
        eval(guess, {**names, "cluster": Cluster(n=1, profile_dir=tmp_path)})
    assert advice in str(raised.value)


@pytest.mark.parametrize("status", ["cancelled", {"$in": ["failed", "finished"]}])
def test_a_status_that_does_not_exist_is_not_silently_empty(rc: Client, status: object) -> None:
    with pytest.warns(UserWarning, match="no task has the status '(cancelled|finished)'"):
        rc.db_query({"status": status}, keys=["msg_id"])


def test_guessed_names_do_not_seem_to_exist(rc: Client) -> None:
    for each in (rc, rc[:], rc.load_balanced_view()):
        assert not hasattr(each, "submit")
        assert "submit" not in dir(each)
        assert "apply" in dir(each)
