"""Large data on several hosts under faults: ``python -m simulation.hosts FIRST_SEED COUNT``.

The controller's tasks, transfers and scheduler are the real ones. Engines, depots and the
client are models that keep to the protocol. Each connection delivers in order, and a seed
decides which one delivers next, what the program submits, and what breaks. The controller
restarts amid tasks, transfers and hand-overs; a model of the history gives it the unfinished
tasks.

Transfers break, hosts are full, drained or lost, and files vanish. Every task must end once,
with the right value or a cause, and nothing may be held at the end.
"""

from __future__ import annotations

import logging
import sys
from collections import Counter, deque
from functools import partial
from random import Random

import msgspec

from parallelz.controller.history.recording import Recording
from parallelz.controller.links.sessions import Sessions
from parallelz.controller.links.throttled_log import ThrottledLog
from parallelz.controller.tasks import Tasks
from parallelz.ids import number_of
from parallelz.protocol import messages as m
from parallelz.protocol import transfers as t
from parallelz.protocol.envelope import Envelope
from parallelz.protocol.messages import EngineDied
from parallelz.protocol.roles import ToClient, ToDepot, ToEngine
from parallelz.scheduler.events import RecoveryBegan, RecoveryLoaded, RecoveryMayEnd, Tick
from parallelz.scheduler.scheduler import Scheduler
from parallelz.transport.security import ClusterSecrets
from simulation.host_models import DIGEST, Client, Disk, Engine, Host
from simulation.invariants import payload_count, validate

STEPS_MAX = 100_000
DECODERS = {
    role: msgspec.msgpack.Decoder(Envelope[incoming]).decode
    for role, incoming in {"client": ToClient, "engine": ToEngine, "depot": ToDepot}.items()
}


class World:
    """A cluster, a program and faults, all chosen by a seed."""

    def __init__(self, seed):
        self.random = random = Random(seed)
        self.odds = {name: random.choice([0, 0, 0.1, 0.5]) for name in ("break", "full")}
        self.retries = random.choice([[0], [0, 1], [5]])
        self.now_s, self.has_lost_host = 0.0, False
        self.lines, self.peers, self.hosts, self.runs = {}, {}, {}, Counter()
        self.counts_max = random.choice([[1000], [2, 1000], [1, 4, 8]])  # of a host's values
        self.disk, self.seen = Disk(self), Counter()
        self.start_controller()
        for number in range(random.randint(2, 4)):
            Host(self, f"n{number}")
        if random.random() < 0.3:
            Engine(self, None)
        self.client = Client(self)

    def start_controller(self):
        self.scheduler = Scheduler(first_run=1000 * self.seen["restarts"])
        name = f"{self.seen['restarts']}controller"
        self.sessions = Sessions(ClusterSecrets("", [], "", {}), name)
        recording = Recording(None, argument_files=self.disk)
        self.spilled = recording.spilled
        self.tasks = Tasks(self.scheduler, self.sessions, recording, ThrottledLog())

    def restart_controller(self):
        """Lose all messages, and all that the controller has not written down."""
        self.settle(self.is_recorded, is_quiet=False)
        self.seen["restarts amid tasks"] += bool(self.client.inputs)
        self.seen["restarts"] += 1
        self.lines.clear()
        self.start_controller()
        self.spilled.load()
        self.seen["results from disk"] += len(self.disk.files)
        self.tasks.data.begin_recovery(self.now_s)
        for task_id, status in self.client.ends.items():  # as the history knows them
            self.scheduler.board.ended["client"].add(number_of(task_id), 0, ok=status == "ok")
        living = [peer for peer in self.peers.values() if peer.is_alive]
        engines = [peer for peer in living if isinstance(peer, Engine)]
        self.handle(RecoveryBegan([engine.session.engine for engine in engines]))
        for peer in living:
            peer.connect()
        self.receive(self.client, m.DefineFunction(DIGEST, "f"), ())
        for task_id in self.client.inputs:
            self.receive(self.client, self.client.submission_of(task_id), ())
        self.handle(RecoveryLoaded())
        for engine in engines:
            engine.return_to_controller()
        self.handle(RecoveryMayEnd())
        self.client.return_to_controller()

    def is_recorded(self):
        """Return whether the client knows of all ends, and the controller of all deaths."""
        known = [peer for peer in self.peers.values() if peer.session.id in self.sessions.by_id]
        if not all(peer.is_alive for peer in known if isinstance(peer, Engine)):
            return False
        return not any(map(self.scheduler.board.has_ended, self.client.inputs))

    def lose_all_hosts(self):
        """Drain all hosts, as at the end of a job, and start another one."""
        self.settle(lambda: not self.client.inputs and not self.tasks.data.lineage.reruns)
        for host in self.living():
            host.drain()
        self.settle(lambda: not self.living())
        if self.random.random() < 0.5:
            self.restart_controller()
        Host(self, f"n{len(self.hosts)}")

    def chance(self, name):
        return self.random.random() < self.odds[name]

    def send(self, line, deliver):
        self.lines.setdefault(line, deque()).append(deliver)

    def handle(self, event):
        self.tasks.handle(event, "", self.now_s)

    def receive(self, peer, message, buffers):
        session, tasks = peer.session, self.tasks
        if session.id not in self.sessions.by_id:
            return
        match message:
            case m.DefineFunction():
                tasks.define(session, message, buffers)
            case m.SubmitTask() | m.SubmitMap() | m.SubmitDirect():
                tasks.submit(session, message, buffers, self.now_s)
            case m.TaskFinished() | m.TasksDropped():
                peer.unheard = [each for each in peer.unheard if each[0] is not message]
                tasks.handle(message, session.id, self.now_s, buffers, places=False)
            case m.ProvideValue():
                tasks.data.inputs.provide(message, buffers)
            case m.Goodbye():
                self.part(peer, len(peer.started))
            case _:
                tasks.data.handle(session, message)

    def part(self, peer, started_count=-1):
        session = peer.session
        if session.id in self.sessions.by_id:
            cause = f"{session.peer.host} is unreachable"
            if session.role == "engine":
                self.handle(EngineDied(session.id, cause, started_count))
            self.sessions.forget(session, cause, may_return=False)
            if session.role == "depot":
                self.tasks.data.transfers.part(session, cause, is_final=True)

    def flush(self):
        self.tasks.place(self.now_s)
        validate(self.scheduler)
        links = list(self.sessions.dirty)
        self.sessions.dirty.clear()
        for link in filter(lambda link: link.sender.waiting, links):
            first, *frames = link.sender.take(0)
            peer, rest = self.peers[link.session.id], deque(frames)
            for message in DECODERS[link.session.role](first).messages:
                buffers = [rest.popleft() for _ in range(getattr(message, "frame_count", 0))]
                self.send(link, partial(self.deliver, peer, message, buffers))
            self.send(link, partial(link.sender.acknowledge, link.sender.number))

    def deliver(self, peer, message, buffers):
        if peer.is_alive:
            peer.handle(message, buffers)

    def pass_time(self, seconds):
        self.now_s += seconds
        self.handle(Tick())
        self.tasks.data.check_timers(self.now_s, is_restoring=False)
        self.spilled.check_timers(self.now_s)
        for host in self.living():
            for engine in host.engines:
                engine.store_again()
            if not any(each.is_alive for each in host.engines):
                host.depot.say(t.DepotLeaving())

    def living(self):
        return [host for host in self.hosts.values() if host.depot.is_alive]

    def step(self):
        if self.lines:
            line = self.random.choice(list(self.lines))
            deliver = self.lines[line].popleft()
            if not self.lines[line]:
                del self.lines[line]
            deliver()
        self.flush()

    def act(self):
        """Let the program or a fault do something."""
        random, client = self.random, self.client
        held, host = random.choice([*client.held, None]), random.choice(self.living())
        dice = random.random()
        if dice < 0.015:
            client.submit_shuffle()
        elif dice < 0.04:
            client.submit_maps()
        elif dice < 0.1:
            client.submit_direct()
        elif dice < 0.45 or held is None:
            client.submit()
        elif dice < 0.6:
            client.drop(held)
        elif dice < 0.7:
            client.get(held)
        elif dice < 0.85:
            self.pass_time(random.choice([0.02, 0.3]))
        elif dice < 0.9:
            random.choice(
                [*[self.restart_controller] * 3, self.lose_all_hosts, host.remove_files]
            )()
        else:
            fault = random.choice([host.restart_depot, host.drain, host.vanish])
            fault()
            if fault != host.restart_depot:
                Host(self, f"n{len(self.hosts)}")

    def settle(self, is_done, *, is_quiet=True):
        until_s = self.now_s + 300
        for _ in range(STEPS_MAX):
            if not (is_quiet and self.lines) and is_done():
                return
            if not self.lines:
                assert self.now_s < until_s, "it is stuck"
                self.pass_time(1.0)
            self.step()
        raise AssertionError("it never comes to rest")

    def run(self):
        """Run the program, and check the promises."""
        client = self.client
        for _ in range(self.random.randint(10, 40)):
            self.act()
            for _ in range(self.random.choice([0, 3, 20])):
                self.step()
        self.settle(lambda: not client.inputs)
        for task_id in client.held:
            client.get(task_id)
        self.settle(lambda: not any(client.held.values()))
        assert self.has_lost_host or not client.losses, client.losses
        assert all(client.losses)
        assert all(count <= 1 + client.retries[task] for task, count in self.runs.items())
        assert self.has_lost_host or set(self.runs.values()) <= {1}
        for task_id in list(client.held):
            client.drop(task_id)
        for host in self.living():  # their regular reports
            host.depot.say(t.HoldValues({key: len(data) for key, data in host.files.items()}))
        self.settle(
            lambda: not (payload_count(self.tasks) or any(h.files for h in self.hosts.values()))
        )
        self.settle(lambda: not self.disk.files)
        assert not self.tasks.data.locations.results
        gathering = self.tasks.data.inputs.gathering
        assert not any([gathering._meetings, gathering._moving, gathering._queues])
        assert not any(site.meeting_count for site in self.tasks.data.locations.sites.values())
        assert not self.tasks.data.transfers.bytes


def run_seeds(first, count):
    """Run some seeds; return what happened in all of them."""
    seen = Counter()
    for seed in range(first, first + count):
        world = World(seed)
        try:
            world.run()
        except BaseException as error:
            error.add_note(f"seed {seed}")
            raise
        seen.update(world.client.ends.values())
        seen.update(world.seen)
        seen["again"] += sum(count > 1 for count in world.runs.values())
        seen["transfers"] += len(world.tasks.data.log().transfers)
    return seen


if __name__ == "__main__":
    logging.disable()
    sys.stdout.write(f"{dict(run_seeds(*map(int, sys.argv[1:])))}\n")
