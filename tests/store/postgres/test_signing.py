"""What other people put into a shared database is never unpickled here."""

from __future__ import annotations

import os
from collections.abc import Iterator
from contextlib import closing

import msgspec
import pytest
from helpers_postgres import PostgresServer, new_database
from helpers_store import F, end, map_submission, submission, tid, whole

from parallelz.ids import Digest
from parallelz.protocol.messages import TaskOptions
from parallelz.protocol.outputs import Outputs
from parallelz.store.interface import Run
from parallelz.store.record import FunctionRecord
from parallelz.store.restored import REFUSAL, ended_from

pytestmark = pytest.mark.service

if not os.environ.get("PARALLELZ_REQUIRE_SERVICES"):
    pytest.importorskip("psycopg", exc_type=ImportError)
import psycopg  # noqa: E402 - not everywhere installed

from parallelz.store.postgres.signing import Signer  # noqa: E402
from parallelz.store.postgres.store import PostgresStore  # noqa: E402 - they need it

ADA, BOB = b"a" * 32, b"b" * 32
PICKLES = ("digest", "options", "payload", "payload_frames", "data", "frames", "outputs")
RUN = Run("first", "login1:/home/ada/.ipython/profile_default:")


@pytest.fixture
def url(postgres_server: PostgresServer) -> Iterator[str]:
    """Return a database in which Ada has recorded two tasks that ended and one that did not."""
    with new_database(postgres_server) as address, closing(opened_by(address, ADA)) as ada:
        outputs = Outputs(stdout="hello", displays=b"\x90")
        ada.apply([FunctionRecord(F, "f", b"code")])
        ada.apply([submission(1, options=TaskOptions(retries=1), buffers=(b"frame",))])
        ada.apply([end(1, outputs=outputs, buffers=(b"one",))])
        ada.apply([submission(2, data=b"others"), end(2, data=b"other")])
        ada.apply([submission(3, options=TaskOptions(retries=1))])
        yield address


def opened_by(url: str, *keys: bytes) -> PostgresStore:
    store = PostgresStore(url, Signer(keys))
    store.begin_run(RUN, 10.0)
    return store


def administer(url: str, statement: str) -> None:
    with psycopg.connect(url, autocommit=True) as connection:
        connection.execute(b"SET search_path = parallelz")
        connection.execute(statement.encode())


def records(url: str, *keys: bytes) -> list[dict[str, object]]:
    with closing(opened_by(url, *keys)) as store:
        return whole(store, [tid(1), tid(2)])


def test_everybody_reads_his_own_pickles(url: str) -> None:
    for keys in ([ADA], [BOB, ADA]):
        first, second = records(url, *keys)
        assert REFUSAL not in first
        assert (first["data"], first["outputs"]) == (b"result", b"\x90")
        assert (second["payload"], second["digest"]) == (b"others", F)


def test_nobody_gets_the_pickles_of_others_but_all_else(url: str) -> None:
    for record in records(url, BOB):
        assert [record[key] for key in PICKLES] == [None] * len(PICKLES)
        assert (record["status"], record["name"]) == ("ok", "f")
        ended, frames = ended_from(record)
        assert (ended.status, ended.data, frames) == ("error", b"", [])
        assert ended.error is not None
        assert ended.error.ename == "PermissionError"
        for told in (tid(1)[:-1], "/home/ada/.ipython/profile_default'", "history-NAME.key"):
            assert told in ended.error.evalue


def test_what_others_call_their_cluster_cannot_spoil_the_error(url: str) -> None:
    administer(url, "UPDATE runs SET cluster = E'\\x1b[2J' || repeat('long', 1000)")
    refusal = str(records(url, BOB)[0][REFUSAL])
    assert refusal.isprintable()
    assert len(refusal) < 1000


@pytest.mark.parametrize(
    "change",
    [
        "data = 'evil'",
        "frames = NULL",
        "frames = '\\x9101'",
        "status = 'error'",
        "outputs = '\\x91'",
        "execute_result = '\\x80'",
        "result_signature = NULL",
        "result_signature = task_signature",
        "(data, frames, outputs, result_signature) ="
        " (SELECT data, frames, outputs, result_signature FROM tasks WHERE msg_id LIKE '%-2')",
    ],
)
def test_a_result_that_somebody_has_changed_is_withheld(url: str, change: str) -> None:
    administer(url, f"UPDATE tasks SET {change} WHERE msg_id = '{tid(1)}'")
    first, second = records(url, ADA)
    assert (first["data"], first["frames"], first["outputs"]) == (None, None, None)
    assert first["payload"] == b"arguments"
    assert first[REFUSAL]
    assert second["data"] == b"other"


@pytest.mark.parametrize(
    "change",
    [
        "payload = 'evil'",
        "payload_frames = '\\x90'",
        "digest = 'another function'",
        "options = NULL",
        "task_signature = NULL",
        "(payload, payload_frames, options, task_signature) ="
        " (SELECT payload, payload_frames, options, task_signature"
        " FROM tasks WHERE msg_id LIKE '%-2')",
    ],
)
def test_a_task_that_somebody_has_changed_is_neither_shown_nor_run(
    url: str, change: str, caplog: pytest.LogCaptureFixture
) -> None:
    administer(url, f"UPDATE tasks SET {change} WHERE msg_id <> '{tid(2)}'")
    first, _ = records(url, ADA)
    assert (first["payload"], first["digest"], first["options"]) == (None, None, None)
    assert first["data"] == b"result"
    with closing(opened_by(url, ADA)) as store:
        assert store.pending(0, 1000) == ([], 0)
    assert "! 1 tasks will not run" in caplog.text


def test_only_own_tasks_are_run_after_a_restart(url: str) -> None:
    with closing(opened_by(url, BOB)) as bob:
        bob.apply([submission(4)])
    for key, number in ((ADA, 3), (BOB, 4)):
        with closing(opened_by(url, key)) as store:
            (task,) = store.pending(0, 1000)[0]
            assert (task["msg_id"], task["payload"]) == (tid(number), b"arguments")


def test_a_function_is_what_its_digest_says(url: str) -> None:
    with closing(opened_by(url, BOB)) as store:
        assert [function.data for function in store.functions([F])] == [b"code"]
        frames = msgspec.msgpack.encode([b"more"])
        for change in ("data = 'evil'", f"frames = '\\x{frames.hex()}'"):
            administer(url, f"UPDATE functions SET {change}")
            assert store.functions([F]) == []
        store.apply([FunctionRecord(Digest(b"not its own"), "g", b"code")])
        assert store.functions([Digest(b"not its own")]) == []


def test_what_is_not_opened_here_is_not_checked_and_costs_nothing(url: str) -> None:
    administer(url, "UPDATE tasks SET data = 'evil', payload = 'evil'")
    with closing(opened_by(url, ADA)) as store:
        for record in store.query({}):
            assert REFUSAL not in record


UNSIGN = "UPDATE tasks SET task_signature = NULL, result_signature = NULL"


def unsigned_counts(url: str) -> dict[str, int]:
    with closing(PostgresStore(url, Signer([]))) as store:
        return store.unsigned_counts()


def adopt(url: str, signer: Signer, cluster: str) -> int:
    with closing(PostgresStore(url, signer)) as store:
        return store.adopt(cluster)


def test_unsigned_tasks_open_after_their_owner_has_adopted_them(url: str) -> None:
    administer(url, UNSIGN)
    assert all("run: ipclusterz adopt" in str(each[REFUSAL]) for each in records(url, ADA))
    assert unsigned_counts(url) == {RUN.cluster: 3}
    assert adopt(url, Signer([ADA]), "another cluster") == 0

    assert adopt(url, Signer([ADA]), RUN.cluster) == 3
    assert [each["data"] for each in records(url, ADA)] == [b"result", b"other"]
    assert all(REFUSAL in each for each in records(url, BOB))
    assert unsigned_counts(url) == {}


def test_adoption_replaces_no_signature(url: str) -> None:
    administer(
        url, f"UPDATE tasks SET data = 'x', task_signature = NULL WHERE msg_id = '{tid(1)}'"
    )
    assert adopt(url, Signer([BOB]), RUN.cluster) == 1
    assert [each["data"] for each in records(url, BOB)] == [None, None]
    assert [each["data"] for each in records(url, ADA)] == [None, b"other"]


def test_shared_options_that_somebody_has_changed_are_not_used(url: str) -> None:
    with closing(opened_by(url, ADA)) as store:
        store.apply([submission(4, options=TaskOptions(label="long" * 100))])
        assert len(store.pending(0, 10**6)[0]) == 2
        administer(url, "UPDATE shared_values SET data = '\\x90'")
        assert [task["msg_id"] for task in store.pending(0, 10**6)[0]] == [tid(3)]
        assert whole(store, [tid(4)])[0]["options"] is None


def test_changed_arguments_of_a_slice_stay_withheld_when_it_is_cut(url: str) -> None:
    with closing(opened_by(url, ADA)) as store:
        store.apply([map_submission(4, [b"a", b"b", b"c", b"d"])])
        assert store.pending(0, 10**6)[0][1]["items"] == [b"a", b"b", b"c", b"d"]
        administer(url, "UPDATE task_rows SET arguments = 'aXcY' WHERE count = 4")
        assert len(store.pending(0, 10**6)[0]) == 1
        store.apply([end(5)])
        found = whole(store, [*map(tid, range(4, 8))])
    assert [record["payload"] for record in found] == [b"a", None, b"c", None]
