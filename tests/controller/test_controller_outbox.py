"""When the controller sends what: large buffers, acknowledgements and lone tasks."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

import msgspec
import pytest
from simulation.faults import Faults
from simulation.network import PIECE_BYTES_MAX
from simulation.simulation import Simulation
from simulation.work import SimWork
from simulation.workload import Workload

from parallelz.controller.outbox import PIECES_MAX
from parallelz.protocol.buffers import Pieces, WireFrame
from parallelz.protocol.messages import RunTask, TaskEnded, TaskOptions

FRAME = b"x" * (PIECES_MAX * PIECE_BYTES_MAX + 1)  # more than goes with others in one turn


@pytest.fixture
def cluster() -> Iterator[Simulation]:
    simulation = Simulation(2, Faults(), Workload(tasks_count=0))
    simulation.advance(1.0)
    yield simulation
    simulation.close()


@pytest.fixture
def sent(cluster: Simulation, monkeypatch: pytest.MonkeyPatch) -> list[list[list[WireFrame]]]:
    """What the controller sends, by its turns."""
    turns: list[list[list[WireFrame]]] = [[]]
    router = cluster.network.router
    send, poll = router.send, router.poll

    def note_and_send(routing_id: bytes, frames: Sequence[WireFrame]) -> bool:
        turns[-1].append(list(frames))
        return send(routing_id, frames)

    def note_and_poll(timeout_s: float) -> None:
        turns.append([])
        poll(timeout_s)

    monkeypatch.setattr(router, "send", note_and_send)
    monkeypatch.setattr(router, "poll", note_and_poll)
    return turns


def large_in(envelopes: list[list[WireFrame]]) -> list[Pieces]:
    return [each for frames in envelopes for each in frames if isinstance(each, Pieces)]


def test_pieces_are_passed_on_to_all_as_they_came(
    cluster: Simulation, sent: list[list[list[WireFrame]]]
) -> None:
    client = cluster.clients[0]
    client.submit(SimWork(1, 0.0), frame=FRAME)
    cluster.advance(1.0)
    assert client.is_satisfied
    passed_on = [each for turn in sent for each in large_in(turn)]
    assert len(passed_on) == 2  # to the engine, and back
    for buffer in passed_on:
        assert all(piece.obj is FRAME for piece in buffer.pieces)  # not one byte was copied


def test_no_turn_sends_two_very_large_envelopes_and_small_ones_go_first(
    cluster: Simulation, sent: list[list[list[WireFrame]]]
) -> None:
    client, other = cluster.clients[:2]
    for _ in range(3):
        client.submit(SimWork(1, 0.0), frame=FRAME)
    other.submit(SimWork(1, 0.0))
    cluster.advance(1.0)
    assert client.is_satisfied
    assert other.is_satisfied
    counts = [len(large_in(turn)) for turn in sent]
    assert sum(counts) == 6
    assert max(counts) == 1


@pytest.mark.parametrize("is_large", [False, True])
def test_only_a_large_envelope_is_acknowledged_as_soon_as_it_is_recorded(
    cluster: Simulation, monkeypatch: pytest.MonkeyPatch, is_large: bool
) -> None:
    monkeypatch.setattr("parallelz.controller.controller.HURRIED_BYTES_MIN", 1000)
    monkeypatch.setattr("parallelz.controller.outbox.ACK_DELAY_S", 5.0)
    client = cluster.clients[0]
    count = 100 if is_large else 2
    client.submit_together([SimWork(1, 10.0)] * count, [None] * count)
    cluster.advance(0.5)
    assert client.bulk.sender.kept_count == (0 if is_large else 1)


@pytest.mark.parametrize("label", ["", "with options"])
def test_a_lone_plain_task_and_its_result_leave_before_the_core_has_booked_them(
    cluster: Simulation, monkeypatch: pytest.MonkeyPatch, label: str
) -> None:
    client, tasks = cluster.clients[0], cluster.controllers.scheduler.tasks
    for _ in range(20):  # so that all engines have the function
        client.submit(SimWork(1, 0.0))
        cluster.advance(0.2)
    send, live_counts = cluster.network.router.send, {}

    def note_and_send(routing_id: bytes, frames: Sequence[WireFrame]) -> bool:
        for message in msgspec.msgpack.decode(frames[0])[2]:
            live_counts[message[0]] = len(tasks)
        return send(routing_id, frames)

    monkeypatch.setattr(cluster.network.router, "send", note_and_send)
    client.submit(SimWork(2, 0.0), TaskOptions(label=label) if label else None)
    cluster.advance(0.5)
    assert client.is_satisfied
    seen = [live_counts[kind.__struct_config__.tag] for kind in (RunTask, TaskEnded)]
    assert seen == ([1, 0] if label else [0, 1])
