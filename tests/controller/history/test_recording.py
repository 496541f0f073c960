"""When envelopes of peers are acknowledged: when what was made of them is recorded."""

from __future__ import annotations

import subprocess
import sys

import pytest

from parallelz.controller.history import recording as recording_module
from parallelz.controller.history.recording import (
    RECORD_PERIOD_S,
    RECORDS_COUNT_MAX,
    STUCK_S,
    Recording,
)
from parallelz.controller.links.sessions import UNKNOWN_PEER, Session
from parallelz.controller.options import ControllerLimits
from parallelz.ids import Digest, EngineId, SessionId, TaskId, TaskIds
from parallelz.protocol.messages import (
    AskHistory,
    BatchEnded,
    LinkName,
    StoreRecords,
    StoreTrouble,
    SubmitTask,
    TaskEnded,
)
from parallelz.settings import PAYLOAD_BYTES_MAX
from parallelz.store.record import RECORD_BYTES_MAX
from parallelz.system.restart_limit import RESTARTS_MAX, WINDOW_S


class Running:
    """A recorder process that lives; what it says is said by the test."""

    pid = 1

    def poll(self) -> int | None:
        return None

    def kill(self) -> None:
        raise AssertionError("it is to live")

    def wait(self) -> int:
        raise AssertionError("it is to live")


def test_what_waited_for_the_recorder_to_start_is_acknowledged_once_it_has_all() -> None:
    recording = Recording(Running, clock=lambda: 0.0)
    client = Session(SessionId("c"), "client", UNKNOWN_PEER, "")
    for number in (1, 2):
        recording.function_defined(Digest(bytes([number])), "f", b"", ())
        assert client.bulk.receiver.accept(number)
        recording.when_safe(client.bulk, number)
        recording.check_timers(RECORD_PERIOD_S)
    recorder = Session(SessionId("r"), "recorder", UNKNOWN_PEER, "")
    link = recording.attach(recorder.bulk)
    link.sender.take(0)  # both leave in one envelope
    assert client.bulk.receiver.settled == 0
    link.sender.acknowledge(1)
    recording.take_acknowledgement(link, 1)
    assert client.bulk.receiver.settled == 2
    assert recording.pending_acks.count == 0


def test_envelopes_with_records_in_one_envelope_wait_for_no_others() -> None:
    recording = Recording(Running, clock=lambda: 0.0)
    engine = Session(SessionId("e"), "engine", UNKNOWN_PEER, "")
    recorder = recording.attach(Session(SessionId("r"), "recorder", UNKNOWN_PEER, "").bulk)
    for number in range(1, 6):
        recording.function_defined(Digest(bytes([number])), "f", b"", ())
        assert engine.bulk.receiver.accept(number)
        if number == 3:
            recording.pending_acks.until_ended(engine.bulk, [TaskId("t")])
        recording.when_safe(engine.bulk, number)
    assert engine.bulk.receiver.settled == 0
    recording.check_timers(RECORD_PERIOD_S)
    recorder.sender.take(0)
    recorder.sender.acknowledge(1)
    recording.take_acknowledgement(recorder, 1)
    assert engine.bulk.receiver.settled == 2
    recording.pending_acks.not_expected(TaskId("t"))
    assert engine.bulk.receiver.settled == 5
    assert recording.pending_acks.count == 0


def test_a_recorder_is_not_harmed_by_what_its_predecessor_leaves_behind() -> None:
    recording = Recording(Running, clock=lambda: 0.0)
    first = recording.attach(Session(SessionId("1"), "recorder", UNKNOWN_PEER, "").bulk)
    recording.function_defined(Digest(b"f"), "f", b"", ())
    recording.check_timers(RECORD_PERIOD_S)
    second = recording.attach(Session(SessionId("2"), "recorder", UNKNOWN_PEER, "").bulk)
    second.sender.take(0)
    first.sender.acknowledge(1)  # read late
    assert second.sender.kept_count == recording.dump()["unacknowledged_envelopes"] == 1
    recording.give_up(Running.pid + 1)  # the first one, when its time is over


def test_a_recorder_that_cannot_be_started_is_started_later() -> None:
    tried: list[float] = []
    now_s = 0.0

    def start() -> Running:
        tried.append(now_s)
        if len(tried) < 3:
            raise OSError("too many open files")
        return Running()

    recording = Recording(start, clock=lambda: now_s)
    for number in range(4):
        recording.function_defined(Digest(bytes([number])), "f", b"", ())
        now_s = 10.0 * (number + 1)
        recording.check_timers(now_s)
    assert tried == [10.0, 20.0, 30.0]
    assert recording.is_ours(Running.pid)


def test_a_recorder_that_keeps_failing_is_given_up_with_its_error() -> None:
    started: list[subprocess.Popen[bytes]] = []
    now_s = 0.0

    def start() -> subprocess.Popen[bytes]:
        code = "print('chatter'); print('ImportError: no sqlite', end='')"
        command = [sys.executable, "-I", "-S", "-c", code]
        started.append(subprocess.Popen(command, stdout=subprocess.PIPE))
        started[-1].wait()
        return started[-1]

    recording = Recording(start, clock=lambda: now_s)
    client = Session(SessionId("c"), "client", UNKNOWN_PEER, "")
    recording.function_defined(Digest(b"f"), "f", b"", ())
    assert client.bulk.receiver.accept(1)
    recording.when_safe(client.bulk, 1)
    errors = []
    for step in range(2 * RESTARTS_MAX):
        now_s = step / 2
        recording.inquire("runs", {}, lambda reply, *_: errors.append(reply.error.evalue))
        recording.check_timers(now_s)
    assert (len(started), client.bulk.receiver.settled) == (1 + RESTARTS_MAX, 1)
    assert errors == [recording.trouble] * 2 * RESTARTS_MAX
    (notice,) = recording.notices
    assert "fails: ImportError: no sqlite. It was restarted" in notice.text
    recording.check_timers(WINDOW_S)
    assert (len(started), recording.trouble) == (2 + RESTARTS_MAX, "")
    recording.finish(lambda: None)


@pytest.mark.parametrize(
    ("trouble", "given_up_s"),
    [("the disk is full", 4.0), ("", STUCK_S)],
    ids=["broken", "busy"],
)
def test_a_recorder_may_be_behind_for_longer_than_it_may_fail(
    trouble: str, given_up_s: float
) -> None:
    now_s = 0.0
    limits = ControllerLimits(unrecorded_s=3.0)
    recording = Recording(Running, limits=limits, clock=lambda: now_s)
    client = Session(SessionId("c"), "client", UNKNOWN_PEER, "")
    recording.function_defined(Digest(b"f"), "f", b"", ())
    assert client.bulk.receiver.accept(1)
    recording.when_safe(client.bulk, 1)
    now_s = 1.0
    if trouble:
        recording.take_trouble(StoreTrouble(trouble, 0))
    for now_s, settled in ((given_up_s - 0.1, 0), (given_up_s, 1)):
        recording.check_timers(now_s)
        assert client.bulk.receiver.settled == settled
    assert f"for {given_up_s:g} s nothing could be recorded" in recording.notices[-1].text
    if trouble:
        recording.take_trouble(StoreTrouble("", 0))
        assert recording.notices[-1].text.endswith("are still being recorded")


def test_a_silent_recorder_is_named_once_and_long_before_it_is_given_up() -> None:
    now_s = 0.0
    recording = Recording(Running, clock=lambda: now_s)
    assert not recording.silence(1000.0)  # nothing waits
    client = Session(SessionId("c"), "client", UNKNOWN_PEER, "")
    recording.function_defined(Digest(b"f"), "f", b"", ())
    assert client.bulk.receiver.accept(1)
    recording.when_safe(client.bulk, 1)
    assert not recording.silence(1.0)
    assert "recorder has stored nothing for 5 s" in recording.silence(5.0)
    for now_s, count in ((5.0, 0), (16.0, 1), (50.0, 1)):
        recording.check_timers(now_s)
        assert len(recording.notices) == count
    assert "recorder has stored nothing for 16 s" in recording.notices[0].text
    assert not recording.notices[0].is_about_loss
    assert client.bulk.receiver.settled == 0


def test_after_a_failure_all_is_held_again_as_soon_as_anything_is_recorded() -> None:
    now_s = 0.0
    recording = Recording(Running, clock=lambda: now_s)
    client = Session(SessionId("c"), "client", UNKNOWN_PEER, "")
    recorder = recording.attach(Session(SessionId("r"), "recorder", UNKNOWN_PEER, "").bulk)

    def submit(number: int) -> None:
        recording.function_defined(Digest(bytes([number])), "f", b"", ())
        recording.check_timers(now_s + RECORD_PERIOD_S)
        recorder.sender.take(0)
        assert client.bulk.receiver.accept(number)
        recording.when_safe(client.bulk, number)

    submit(1)
    now_s = STUCK_S
    recording.check_timers(now_s)
    submit(2)
    assert client.bulk.receiver.settled == 2
    recording.take_acknowledgement(recorder, 1)
    submit(3)
    assert client.bulk.receiver.settled == 2
    recording.take_acknowledgement(recorder, 2)
    assert recording.notices[-1].text == "history: everything is recorded again"
    recording.take_acknowledgement(recorder, 3)
    assert client.bulk.receiver.settled == 3


def test_what_is_more_than_may_wait_for_the_recorder_is_lost() -> None:
    recording = Recording(Running, limits=ControllerLimits(unrecorded_bytes_max=1))
    for number in range(RECORDS_COUNT_MAX + 2):
        recording.function_defined(Digest(bytes([number % 256, number // 256])), "f", b"", ())
    assert recording.dump()["lost_records"] == 2


def test_a_definition_that_the_history_may_have_deleted_is_recorded_again(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(recording_module, "DEFINITIONS_BYTES_MAX", 1000)
    recording = Recording(Running)
    recording.attach(Session(SessionId("r"), "recorder", UNKNOWN_PEER, "").bulk)
    counts = []
    for digest in (b"f", b"f", b"g", b"f"):
        recording.function_defined(Digest(digest), "f", b"f" * 600, ())
        counts.append(len(recording._records))
    assert counts == [1, 1, 2, 3]


def test_the_envelope_of_a_slice_is_held_until_its_last_task_has_ended() -> None:
    recording = Recording(None)
    client = Session(SessionId("c"), "client", UNKNOWN_PEER, "")
    for number, tasks in enumerate([range(4), range(4, 8)], 1):
        assert client.bulk.receiver.accept(number)
        recording.pending_acks.until_ended(client.bulk, TaskIds(client.id, tasks))
        recording.when_safe(client.bulk, number)

    def settled_after(first, count, numbers=(), owner=client.id):
        times_s = [1.0] * count
        ended = BatchEnded(first, 0, times_s, times_s, [b"x"] * count, numbers=[*numbers])
        recording.batch_ended(owner, ended, (), None, client)
        return client.bulk.receiver.settled

    assert settled_after(0, 8, owner="another") == 0
    assert settled_after(2, 4) == 0
    assert settled_after(0, 3, [0, 7, 1]) == 1
    recording.ended(TaskEnded(TaskId("c-6"), "error", EngineId(0)), (), None, client)
    assert (client.bulk.receiver.settled, recording.pending_acks.count) == (2, 0)


def test_a_long_task_with_large_arguments_is_no_sign_of_a_failing_database() -> None:
    now_s = 0.0
    recording = Recording(Running, clock=lambda: now_s)
    client = Session(SessionId("c"), "client", UNKNOWN_PEER, "")
    recorder = recording.attach(Session(SessionId("r"), "recorder", UNKNOWN_PEER, "").bulk)
    assert client.bulk.receiver.accept(1)
    recording.pending_acks.until_ended(client.bulk, [TaskId("t")])
    recording.when_safe(client.bulk, 1)
    now_s = 1000.0
    recording.ended(TaskEnded(TaskId("t"), "ok", EngineId(0)), (), None, client)
    recording.check_timers(now_s + RECORD_PERIOD_S)
    assert not recording.notices
    assert client.bulk.receiver.settled == 0
    recorder.sender.take(0)
    recorder.sender.acknowledge(1)
    recording.take_acknowledgement(recorder, 1)
    assert client.bulk.receiver.settled == 1


def test_a_client_keeps_large_arguments_although_the_report_of_a_dead_engine_is_settled() -> (
    None
):
    recording = Recording(None)
    client = Session(SessionId("c"), "client", UNKNOWN_PEER, "")
    supervisor = Session(SessionId("s"), "supervisor", UNKNOWN_PEER, "")
    for session in (supervisor, client):
        assert session.bulk.receiver.accept(1)
        recording.pending_acks.until_ended(session.bulk, [TaskId("t")])
        recording.when_safe(session.bulk, 1)
    recording.pending_acks.not_expected(TaskId("t"))
    assert [s.bulk.receiver.settled for s in (supervisor, client)] == [1, 0]
    recording.ended(TaskEnded(TaskId("t"), "ok", EngineId(0)), (), None, client)
    assert client.bulk.receiver.settled == 1


def test_what_is_taken_in_while_nothing_can_be_recorded_holds_up_nothing_later() -> None:
    now_s = 0.0
    recording = Recording(Running, clock=lambda: now_s)
    client = Session(SessionId("c"), "client", UNKNOWN_PEER, "")
    recording.function_defined(Digest(b"f"), "f", b"", ())
    recording.when_safe(client.bulk, 0)
    now_s = 1000.0
    recording.check_timers(now_s)  # from here on everything is acknowledged
    recorder = recording.attach(Session(SessionId("r"), "recorder", UNKNOWN_PEER, "").bulk)
    assert client.bulk.receiver.accept(1)
    recording.pending_acks.until_ended(client.bulk, [TaskId("t")])
    recording.when_safe(client.bulk, 1)
    recorder.sender.take(0)
    recorder.sender.acknowledge(1)
    recording.take_acknowledgement(recorder, 1)
    assert client.bulk.receiver.accept(2)
    recording.when_safe(client.bulk, 2)
    assert client.bulk.receiver.settled == 2
    assert recording.pending_acks.count == 0


@pytest.mark.parametrize("is_answered_early", [False, True])
def test_engines_keep_small_results_too_while_a_client_is_far_behind(
    monkeypatch: pytest.MonkeyPatch, is_answered_early: bool
) -> None:
    monkeypatch.setattr("parallelz.controller.history.unclaimed.BACKLOG_BYTES_MAX", 1000)
    recording = Recording(Running, clock=lambda: 0.0)
    client = Session(SessionId("c"), "client", UNKNOWN_PEER, "")
    engine = Session(SessionId("e"), "engine", UNKNOWN_PEER, "")
    recorder = recording.attach(Session(SessionId("r"), "recorder", UNKNOWN_PEER, "").bulk)

    def end(number: int, data: bytes) -> None:
        ended = TaskEnded(TaskId(f"c-{number}"), "ok", EngineId(0), data=data)
        client.bulk.put(ended)
        if is_answered_early and number == 2:
            client.bulk.sender.take(0)
        assert engine.bulk.receiver.accept(number)
        recording.ended(ended, (), engine, client)
        recording.when_safe(engine.bulk, number)
        if client.bulk.sender.waiting:
            client.bulk.sender.take(0)

    def record() -> None:
        recording.check_timers(RECORD_PERIOD_S)
        recorder.sender.take(0)
        recorder.sender.acknowledge(recorder.sender.taken_count)
        recording.take_acknowledgement(recorder, recorder.sender.taken_count)

    end(1, bytes(1000))
    end(2, b"small")
    record()
    assert engine.bulk.receiver.settled == 1
    client.bulk.sender.acknowledge(2)
    recording.take_acknowledgement(client.bulk, 2)
    record()
    assert engine.bulk.receiver.settled == 2


@pytest.mark.parametrize("has_history", [True, False])
@pytest.mark.parametrize("name", ["bulk", "control"])
def test_an_engine_keeps_a_large_result_until_the_client_has_it(
    name: LinkName, has_history: bool
) -> None:
    recording = Recording(Running if has_history else None, clock=lambda: 0.0)
    client = Session(SessionId("c"), "client", UNKNOWN_PEER, "")
    engine = Session(SessionId("e"), "engine", UNKNOWN_PEER, "")
    by = engine.bulk if name == "bulk" else engine.control
    recorder = recording.attach(Session(SessionId("r"), "recorder", UNKNOWN_PEER, "").bulk)
    result = [bytes(PAYLOAD_BYTES_MAX + 1)]
    ended = TaskEnded(TaskId("t"), "ok", EngineId(0), frame_count=1)
    client.bulk.put(ended, result)
    assert by.receiver.accept(1)
    recording.ended(ended, result, engine, client)
    recording.when_safe(by, 1)
    client.bulk.sender.take(0)
    assert recording.pending_acks.is_holding(by)
    assert by.receiver.settled == 0
    client.bulk.sender.acknowledge(1)
    recording.take_acknowledgement(client.bulk, 1)
    if has_history:
        recording.check_timers(RECORD_PERIOD_S)
        recorder.sender.take(0)
        recorder.sender.acknowledge(1)
        recording.take_acknowledgement(recorder, 1)
    assert by.receiver.settled == 1
    assert not recording.pending_acks.is_holding(by)


def test_a_question_about_the_history_does_not_free_a_large_result() -> None:
    recording = Recording(Running, clock=lambda: 0.0)
    client = Session(SessionId("c"), "client", UNKNOWN_PEER, "")
    engine = Session(SessionId("e"), "engine", UNKNOWN_PEER, "")
    recorder = recording.attach(Session(SessionId("r"), "recorder", UNKNOWN_PEER, "").bulk)
    result = [bytes(PAYLOAD_BYTES_MAX + 1)]
    ended = TaskEnded(TaskId("t"), "ok", EngineId(0), frame_count=1)
    client.bulk.put(ended, result)
    assert engine.bulk.receiver.accept(1)
    recording.ended(ended, result, engine, client)
    recording.when_safe(engine.bulk, 1)
    client.bulk.sender.take(0)
    assert recording.ask(client, AskHistory(1, "status", b""))
    recorder.sender.take(0)
    recorder.sender.acknowledge(1)
    recording.take_acknowledgement(recorder, 1)
    assert engine.bulk.receiver.settled == 0  # the client may still lose its connection


def test_of_all_messages_of_a_call_only_so_many_arguments_are_recorded() -> None:
    recording = Recording(Running, clock=lambda: 0.0)
    array = bytes(PAYLOAD_BYTES_MAX - 1)
    fitting_count = RECORD_BYTES_MAX // PAYLOAD_BYTES_MAX

    def submit(number: int, submitted_s: float) -> bool:
        message = SubmitTask(TaskId(f"c-{number}"), Digest(b"f"), submitted_s, b"", 1)
        return recording.submitted(SessionId("c"), message, "f", [array])

    kept = [submit(number, 1.0) for number in range(fitting_count + 2)]
    assert kept == [*[True] * fitting_count, False, False]
    assert submit(99, 2.0)  # another call


def test_the_first_result_that_is_too_large_is_logged(
    caplog: pytest.LogCaptureFixture,
) -> None:
    recording = Recording(Running)
    client = Session(SessionId("c"), "client", UNKNOWN_PEER, "")
    for number, size in enumerate([0, PAYLOAD_BYTES_MAX, PAYLOAD_BYTES_MAX + 1] * 2):
        data, buffers = (b"", [bytes(size)]) if number < 3 else (bytes(size), [])
        ended = TaskEnded(TaskId(f"c-{number}"), "ok", EngineId(0), data=data)
        recording.ended(ended, buffers, None, client)
    (logged,) = caplog.messages
    assert "c-2" in logged
    assert "1.05 MB" in logged


def test_users_are_warned_once_before_results_that_nobody_has_are_removed() -> None:
    recording = Recording(Running, clock=lambda: 0.0, bytes_max=10_000)
    present = Session(SessionId("c"), "client", UNKNOWN_PEER, "")
    present.bulk.routing_id = b"line"

    def end(number: int, client: Session | None) -> None:
        ended = TaskEnded(TaskId(f"c-{number}"), "ok", EngineId(0), data=bytes(1000))
        recording.ended(ended, (), None, client)
        recording.check_timers(RECORD_PERIOD_S)

    for number in range(20):
        end(number, present)
    for number in range(20, 24):
        end(number, None)
    assert not recording.notices
    for number in range(24, 50):
        end(number, None)
    (notice,) = recording.notices
    assert "6 kB" in notice.text  # five results with their records
    assert "10 kB" in notice.text
    assert "history_max_bytes" in notice.text


@pytest.mark.parametrize("fails", [False, True])
def test_the_controller_asks_only_behind_large_results_that_are_still_to_be_recorded(
    monkeypatch: pytest.MonkeyPatch,
    fails: bool,
) -> None:
    now_s = 0.0
    monkeypatch.setattr(recording_module, "UNCLAIMED_WAITING_BYTES_MAX", 0)
    recording = Recording(Running, clock=lambda: now_s)
    engine = Session(SessionId("e"), "engine", UNKNOWN_PEER, "")
    recorder = recording.attach(Session(SessionId("r"), "recorder", UNKNOWN_PEER, "").bulk)
    recorder.routing_id = b"line"
    for number in (1, 2):
        ended = TaskEnded(TaskId(f"c-{number}"), "ok", EngineId(0), frame_count=1)
        assert engine.bulk.receiver.accept(number)
        recording.ended(ended, [bytes(PAYLOAD_BYTES_MAX + 1)], engine, None)
        recording.when_safe(engine.bulk, number)
    assert recording.inquire("ends", None, lambda *_: None)
    assert len(recording._askers) + len(recording._own) == 0
    recorder.sender.take(0)
    if fails:
        now_s = STUCK_S
        recording.check_timers(now_s)
    else:
        recorder.sender.acknowledge(1)
        recording.take_acknowledgement(recorder, 1)
    assert len(recording._askers) + len(recording._own) == int(fails)
    kinds = [type(message) for message in recorder.sender.waiting]
    assert kinds == ([StoreRecords, AskHistory] if fails else [StoreRecords])
    recorder.sender.take(0)
    recorder.sender.acknowledge(2)
    recording.take_acknowledgement(recorder, 2)
    assert len(recording._askers) + len(recording._own) == 1
    assert engine.bulk.receiver.settled == 2


def test_a_result_that_was_kept_for_a_task_does_not_free_the_arguments_of_others() -> None:
    recording = Recording(None)
    client = Session(SessionId("c"), "client", UNKNOWN_PEER, "")
    engine = Session(SessionId("e"), "engine", UNKNOWN_PEER, "")
    assert client.bulk.receiver.accept(1)  # a returning client sends both tasks again
    recording.pending_acks.until_ended(client.bulk, [TaskId("c-1"), TaskId("c-2")])
    result = [bytes(PAYLOAD_BYTES_MAX + 1)]
    recording.ended(TaskEnded(TaskId("c-1"), "ok", EngineId(0)), result, engine, client)
    recording.when_safe(client.bulk, 1)
    assert client.bulk.receiver.settled == 0
