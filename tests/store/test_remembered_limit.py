"""Only a user lowers the size limit of a history; the default never does."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import closing
from pathlib import Path

import pytest
from helpers_store import RUN, end, submission

from parallelz.options import history as choice
from parallelz.options.history import HistoryOptions
from parallelz.store.interface import Store
from parallelz.store.recorder import Recorder
from parallelz.store.sqlite.store import SqliteStore

GB = 10**9


def test_each_run_inherits_a_larger_limit_or_none(
    open_lasting_store: Callable[[], Store],
) -> None:
    wanted_and_settled = [
        ("auto", GB),
        (None, None),
        ("auto", None),
        ("auto", None),
        (GB, GB),
        ("auto", GB),
        (5 * GB, 5 * GB),
        ("auto", 5 * GB),
        (1000, 1000),
        ("auto", GB),
    ]
    for number, (wanted, settled) in enumerate(wanted_and_settled):
        with closing(open_lasting_store()) as store:
            store.begin_run(RUN._replace(key=str(number)), 0.0)
            assert store.settle_limits(HistoryOptions(max_bytes=wanted)).bytes_max == settled


@pytest.mark.parametrize(("wanted", "keeps_all"), [("auto", True), (200_000, False)])
def test_a_recorder_deletes_only_what_exceeds_a_limit_of_the_user(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, wanted: int | str, keeps_all: bool
) -> None:
    monkeypatch.setattr(choice, "DEFAULT_BYTES_MAX", 200_000)
    path = tmp_path / "db"
    with closing(SqliteStore(path)) as store:
        store.begin_run(RUN, 0.0)
        store.settle_limits(choice.NO_LIMITS)
        for number in range(20):
            store.apply([submission(number), end(number, data=b"r" * 50_000)])
    limits = HistoryOptions(max_bytes=wanted)
    with closing(
        Recorder(lambda: SqliteStore(path), RUN._replace(key="2"), limits)
    ) as recorder:
        recorder.handle([], 0.0)
    with closing(SqliteStore(path)) as store:
        assert (len(store.query({"data": {"$exists": True}})) == 20) is keeps_all
