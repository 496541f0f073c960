"""The inputs of a waiting task travel to one site while its other inputs are computed."""

from __future__ import annotations

import pytest
from simulation.invariants import validate_locations

from parallelz.protocol.messages import EngineInfo, PeerInfo, SubmitMap, SubmitTask, TaskOptions
from parallelz.protocol.transfers import FetchEnded
from parallelz.scheduler.events import EngineArrived
from parallelz.scheduler.gathering import AHEAD_BYTES, Gathering
from parallelz.scheduler.scheduler import Scheduler


class Shuffle:
    """Hosts a and b, and two tasks that wait for the pieces 0 to 9 and 10 to 19."""

    def __init__(self):
        core, self.wanted, self.has_room = Scheduler(), {}, True
        self.core, self.locations = core, core.board.locations
        self.gathering = Gathering(core.board, self.wanted)
        for number, name in enumerate("ab"):
            self.locations.open(self.locations.site(name, "depot", name), name)
            info = EngineInfo(number, name, PeerInfo(name, name, 1))
            core.handle(EngineArrived(info, name), "", 0.0)
        core.handle(SubmitMap(0, b"f", 0.0, [b""] * 20), "client", 0.0)
        for number in range(2):
            inputs = [f"client-{10 * number + each}" for each in range(10)]
            task_id, options = f"client-{20 + number}", TaskOptions(inputs=inputs)
            core.handle(SubmitTask(task_id, b"g", 0.0, options=options), "client", 0.0)
            self.wanted |= {each: [task_id] for each in inputs}

    def make(self, first, hosts, nbytes=1000):
        for number, host in enumerate(hosts, first):
            site = self.locations.sites[host]
            value = self.locations.hold(f"client-{number}", nbytes, "client", site)
            value.task_id = value.key
            self.gathering.add(value)
            self.gathering.advance([], lambda *_: self.has_room)

    def arrive(self):
        """End the transfers that have begun; return where each piece is."""
        values = self.locations.values
        for value in values.values():
            for transfer in list(value.arriving.values()):
                self.locations.fetch_ended(
                    transfer.target, FetchEnded(value.key, transfer.number)
                )
        self.gathering.advance(values, lambda *_: self.has_room)
        validate_locations(self.locations)
        return " ".join("".join(sorted(value.copies)) for value in values.values())


def test_hosts_exchange_scattered_pieces_and_keep_no_copies() -> None:
    shuffle = Shuffle()
    shuffle.make(0, "abab")
    shuffle.make(10, "abab")
    assert shuffle.arrive() == "a a a a b b b b"


def test_the_pieces_of_a_single_task_are_only_copied() -> None:
    shuffle = Shuffle()
    shuffle.make(0, "abab")
    assert shuffle.arrive() == "a ab a ab"


@pytest.mark.parametrize(("hosts", "has_room"), [("bbba", True), ("abab", False)])
def test_nothing_moves_if_most_pieces_are_together_or_room_is_short(hosts, has_room) -> None:
    shuffle = Shuffle()
    shuffle.has_room = has_room
    shuffle.make(0, hosts)
    assert shuffle.arrive() == " ".join(hosts)


def test_a_piece_stays_if_its_host_has_most_bytes_or_another_task_needs_it() -> None:
    shuffle = Shuffle()
    shuffle.make(0, "ab")
    shuffle.make(10, "ab")
    shuffle.wanted["client-1"].append("client-22")  # while it travels
    shuffle.wanted["client-2"].append("client-22")
    shuffle.make(2, "b")
    shuffle.make(3, "b", nbytes=3000)
    assert shuffle.arrive() == "a ab b b b b"


def test_few_bytes_travel_at_a_time() -> None:
    shuffle = Shuffle()
    shuffle.make(0, "ababa", nbytes=AHEAD_BYTES)
    assert [shuffle.arrive() for _ in range(2)] == ["a ab a b a", "a ab a ab a"]


def test_pieces_meet_where_most_of_the_others_will_be_computed() -> None:
    shuffle = Shuffle()
    shuffle.core.tasks.find("client-5").home = "b"
    shuffle.make(0, "ab")
    assert shuffle.arrive() == "ab b"
