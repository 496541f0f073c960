from __future__ import annotations

import msgspec
import pytest
from helpers_store import E0, ME, F, direct_submission, end, map_submission, submission, tid
from simulation.history import each_end_of

from parallelz.ids import EngineId
from parallelz.protocol.items import SLICE_COUNT_MAX
from parallelz.protocol.messages import BatchEnded, SubmitMap, SubmitTask, TaskOptions
from parallelz.protocol.slices import Numbers, Pickles, RangeCalls, for_message
from parallelz.store import record
from parallelz.store.record import (
    PAYLOAD_BYTES_MAX,
    RECORD_BYTES_MAX,
    EndRecord,
    FunctionRecord,
    SubmissionRecord,
)
from parallelz.store.rows import TableRows

PRIVATE = TaskOptions(is_private=True)


def test_a_map_is_one_record() -> None:
    made = map_submission(5, [b"a", b"b"])
    assert made == SubmissionRecord(ME, SubmitMap(5, F, 1.0, [b"a", b"b"]), "f", 1.1)


LONG = 2 * SLICE_COUNT_MAX + 1
NAMES = [b"%d" % number for number in range(LONG)]


@pytest.mark.parametrize(
    "items",
    [
        NAMES,
        RangeCalls(9, -2, LONG),
        Numbers("qd", b"".join(name.ljust(16) for name in NAMES), "tuple"),
        Pickles.of(map(len, NAMES), memoryview(b"".join(NAMES))),
    ],
    ids=lambda items: type(items).__name__,
)
def test_stores_get_a_long_slice_in_parts(items) -> None:
    sent, frames = for_message(items)
    message = SubmitMap(5, F, 1.0, sent, frame_count=len(frames))
    raw = record.submitted(ME, message, "f", frames, 1.1)
    parts = [each.message for each in record.unpacked(record.decode(raw), frames)]
    assert [each.first_number for each in parts] == [*range(5, 5 + LONG, SLICE_COUNT_MAX)]
    assert [item for each in parts for item in each.items] == [*items]


def test_small_payloads_and_their_frames_are_part_of_the_record() -> None:
    made = submission(1, data=b"head", buffers=(b"x" * 20_000, b"y"))
    assert isinstance(made, SubmissionRecord)
    assert not isinstance(made.message, SubmitMap)
    assert made.message.data == b"head"
    assert msgspec.msgpack.decode(made.frames) == [b"x" * 20_000, b"y"]
    assert made.sizes == [20_005]


def test_of_a_large_payload_only_the_size_is_recorded() -> None:
    made = submission(1, data=b"head", buffers=(b"x" * PAYLOAD_BYTES_MAX,))
    assert isinstance(made, SubmissionRecord)
    assert made.sizes == [PAYLOAD_BYTES_MAX + 4]
    assert len(record.encode(made)) < 200


@pytest.mark.parametrize(
    "message",
    [
        SubmitTask(tid(1), F, 1.0, b"secret", options=PRIVATE),
        SubmitMap(1, F, 1.0, [b"secret"], options=PRIVATE),
        SubmitMap(1, F, 1.0, [b"public", b"secret"], each_options=[None, PRIVATE]),
    ],
)
def test_private_arguments_are_not_recorded(message: SubmitTask | SubmitMap) -> None:
    assert not record.keeps_payload(message, ())
    made = record.submitted(ME, message, "f", (), 1.1, record.keeps_payload(message, ()))
    assert b"secret" not in bytes(made)


def test_of_a_large_result_only_the_size_is_recorded() -> None:
    made = end(1, data=b"x" * (PAYLOAD_BYTES_MAX + 1))
    assert isinstance(made, EndRecord)
    assert made.message.task_id == tid(1)
    assert made.size == PAYLOAD_BYTES_MAX + 1
    assert len(record.encode(made)) < 200


def test_tasks_of_one_record_share_the_room() -> None:
    item = b"x" * (RECORD_BYTES_MAX // 16)
    as_map = map_submission(1, [item] * 17)
    as_direct = direct_submission(1, list(range(17)), item)
    for made, sizes in ((as_map, [len(item)] * 17), (as_direct, [len(item)])):
        assert isinstance(made, SubmissionRecord)
        assert made.sizes == sizes
        assert len(record.encode(made)) < 300


def test_memoryviews_of_frames_are_recorded_as_what_they_show() -> None:
    raw = record.function_defined(F, "f", b"head", [memoryview(b"code")[1:3]])
    assert record.decode(raw) == FunctionRecord(
        F, "f", b"head", msgspec.msgpack.encode([b"od"])
    )


@pytest.mark.parametrize("numbers", [[], [8, 7, 9]])
def test_ends_that_were_recorded_together_make_the_same_rows(numbers: list[int]) -> None:
    nan = float("nan")
    results = ([1.0, 2.0, nan], [2.0, 2.5, 0.0], [b"a", b"", b"ccc"])
    ended = BatchEnded(7, EngineId(3), *results, retries=1, numbers=numbers)
    raw = record.batch_ended(ME, ended, E0, 9.0)
    alone = [EndRecord(single, E0, 9.0) for single in each_end_of(ended, ME)]
    submissions = [map_submission(7, [b"x"] * 2)]  # the third task is of an earlier batch
    together = TableRows([*submissions, record.decode(raw)])
    expected = TableRows([*submissions, *alone])
    assert (together.tasks, together.ends) == (expected.tasks, expected.ends)
    assert list(together.ends) == [tid(9)]
