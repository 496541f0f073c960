"""Large data on several hosts under faults: ``python -m simulation.hosts FIRST_SEED COUNT``.

The controller's tasks, transfers and core are the real ones. Engines, depots and the client are
models that keep to the protocol. Each connection delivers in order, and a seed decides which
one delivers next, what the program submits, and what breaks.
"""

from __future__ import annotations

import hashlib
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
from parallelz.core.events import EngineArrived, EngineLost, Tick
from parallelz.core.scheduler import Scheduler
from parallelz.ids import number_of, session_of
from parallelz.protocol import messages as m
from parallelz.protocol import transfers as t
from parallelz.protocol.envelope import Envelope
from parallelz.protocol.held import first_marker, key_of, marker_in, markers_for
from parallelz.protocol.roles import ToClient, ToDepot, ToEngine
from parallelz.transport.security import ClusterSecrets

STEPS_MAX = 100_000
DIGEST = b"f"
DECODERS = {
    role: msgspec.msgpack.Decoder(Envelope[incoming]).decode
    for role, incoming in {"client": ToClient, "engine": ToEngine, "depot": ToDepot}.items()
}


def compute(argument: bytes, inputs: list[bytes]) -> bytes:
    """The function of all tasks. A few results need more than one piece."""
    digest = hashlib.sha256(b"".join([argument, *(each[-32:] for each in inputs)])).digest()
    return digest * (8000 if digest[0] < 8 else 10)


class Peer:
    """A process with links to the controller."""

    def __init__(self, world, role, host, name="", depot=""):
        self.world, self.is_alive = world, True
        name = name or f"{role}{len(world.peers)}"
        info = m.PeerInfo(host, host, 1)
        hello = m.Hello(0, name, role, "control", "", 0, "", info, depot=depot)
        self.session = world.sessions.link_of(hello).session
        for link in self.session.links:
            link.routing_id = b"connected"
        world.peers[name] = self

    def say(self, message, buffers=()):
        self.world.send(self.session.id, partial(self.world.receive, self, message, buffers))


class Reader(Peer):
    """What depots and clients have in common: they fetch values, and serve those they have."""

    def __init__(self, *args, files):
        super().__init__(*args)
        self.files, self.downloads, self.parked = files, {}, []

    def fetch(self, order):
        download, _ = self.downloads.setdefault(order.key, (t.Download(order), bytearray()))
        download.redirect(order)
        self.ask(download)

    def ask(self, download):
        for question in download.questions(1):
            self.say(question)

    def accept(self, piece):
        if piece.key not in self.downloads or not self.is_alive:
            return
        download, data = self.downloads[piece.key]
        if piece.is_missing:
            self.say(t.FetchEnded(piece.key, piece.number, obstacle="missing"))
        elif download.accept(piece):
            data += piece.data
            self.ask(download)
        if download.is_complete:
            self.files[piece.key] = bytes(self.downloads.pop(piece.key)[1])
            self.arrived(download.order)
        parked, self.parked = self.parked, []
        for each in parked:
            self.serve(*each)

    def serve(self, question, answer):
        key, offset, number, reader = question.parts
        if key in self.downloads and offset >= len(self.downloads[key][1]):
            self.parked.append((question, answer))
            return
        whole = self.downloads[key][1] if key in self.downloads else self.files.get(key, b"")
        data = bytes(whole[offset : offset + t.PIECE_BYTES])
        answer(t.Piece(key, offset, data, number, reader, not data))


class Depot(Reader):
    def __init__(self, host):
        super().__init__(host.world, "depot", host.name, files=host.files)
        self.host = host
        sizes = {key: len(data) for key, data in self.files.items()}
        self.say(t.DepotOpened(host.name, host.name, sizes))

    def handle(self, message, _):
        match message:
            case t.FetchValue() if message.key in self.files:
                self.say(t.FetchEnded(message.key, message.number))
            case t.FetchValue() if self.host.is_full() and message.key not in self.downloads:
                self.say(t.FetchEnded(message.key, message.number, 0.0, "full", "disk full"))
            case t.FetchValue():
                self.fetch(message)
            case t.Piece():
                self.accept(message)
            case t.ReadPiece():
                self.serve(message, self.say)
            case t.DropValues():
                for key in message.keys:
                    self.files.pop(key, None)
                    self.downloads.pop(key, None)
            case m.StopEngine():
                self.host.vanish(is_planned=True)

    def ask(self, download):
        order, world = download.order, self.world
        if not order.url:
            return super().ask(download)
        source = world.hosts[order.url].depot

        def answer(piece):
            world.send((source, self), partial(self.accept, piece))

        def arrive(question):
            if not source.is_alive or world.chance("break"):
                self.say(t.FetchEnded(order.key, order.number, obstacle="unreachable"))
            else:
                source.serve(question, answer)

        for question in download.questions(1):
            world.send((self, source), partial(arrive, question))

    def arrived(self, order):
        self.say(t.FetchEnded(order.key, order.number, self.world.random.choice([1e-6, 1.0])))


class Engine(Peer):
    def __init__(self, world, host):
        """Join; without a host, it has no depot."""
        name = "" if host is None else host.name
        super().__init__(world, "engine", name or "head", "", name)
        self.host, self.queue, self.kept, self.revoked = host, deque(), set(), set()
        self.started = []
        world.tasks.data.expect_depot(self.session)
        world.handle(EngineArrived(self.session.engine, self.session.site))

    def handle(self, message, buffers):
        match message:
            case t.KeepResults():
                self.kept.add((message.session_id, message.first_number))
            case m.RunTask():
                self.enqueue(message, [self.open(each) for each in buffers])
            case m.RunBatch():
                for number, data in zip(message.each_number, message.items, strict=True):
                    task_id = f"{message.session_id}-{number}"
                    self.enqueue(m.RunTask(task_id, message.run, DIGEST, data), [])
            case m.DropTasks():
                runs = list(zip(message.task_ids, message.runs, strict=True))
                self.revoked.update(runs)
                kept = [run[0] for run in runs if run in self.started]
                self.say(m.TasksDropped([run[0] for run in runs if run[0] not in kept], kept))
            case m.StopEngine():
                self.is_alive = False
                self.say(m.Goodbye("drained"))

    def open(self, buffer):
        marker = marker_in(buffer)
        return bytes(buffer) if marker is None else self.host.files.get(marker.key)

    def enqueue(self, task, inputs):
        self.queue.append((task, inputs))
        self.world.send((self, "runs"), self.run)

    def run(self):
        task, inputs = self.queue.popleft()
        if not self.is_alive or (task.task_id, task.run) in self.revoked:
            return
        assert None not in inputs, f"{task.task_id} was sent before its inputs had arrived"
        self.started.append((task.task_id, task.run))
        self.world.runs[task.data] += 1
        buffers = [compute(task.data, inputs)]
        is_kept = (session_of(task.task_id), number_of(task.task_id)) in self.kept
        if is_kept and not self.host.is_full():
            key = key_of(task.task_id, f"{self.session.id}x{task.run}")
            self.host.files[key] = buffers[0]
            buffers = [marker.encode() for marker in markers_for(key, buffers)]
        ran_s = self.world.random.choice([1e-4, 0.5])
        self.say(m.TaskFinished(task.task_id, "ok", 0.0, ran_s, b"r", 1, run=task.run), buffers)


class Host:
    def __init__(self, world, name):
        self.world, self.name, self.files = world, name, {}
        self.is_full = partial(world.chance, "full")
        world.hosts[name] = self
        self.depot, self.past_depots = Depot(self), []
        self.engines = [Engine(world, self) for _ in range(world.random.randint(1, 2))]

    def restart_depot(self):
        self.past_depots.append(self.depot)
        self.depot.is_alive = False
        self.world.lines.pop(self.depot.session.id, None)
        self.depot = Depot(self)

    def drain(self):
        ids = [each.session.engine.engine_id for each in self.engines]
        self.world.handle(m.DrainEngines(0, ids))

    def vanish(self, *, is_planned=False):
        """Lose everything here, including messages on their way."""
        world = self.world
        world.has_lost_host |= not is_planned
        self.files.clear()
        for peer in (*self.past_depots, self.depot, *self.engines):
            peer.is_alive = False
            world.lines.pop(peer.session.id, None)
            world.send(("gone", peer), partial(world.part, peer))


class Client(Reader):
    def __init__(self, world):
        super().__init__(world, "client", "head", "client", files={})
        self.expected, self.retries, self.ends = {}, {}, {}
        self.inputs = {}  # of the unfinished tasks
        self.held = {}  # what the program holds, by task: whether it waits for a copy
        self.results, self.losses, self.asked = {}, [], Counter()
        self.say(m.DefineFunction(DIGEST, "f"))

    def submit(self):
        random, task_id = self.world.random, f"client-{len(self.expected)}"
        usable = [each for each in self.held if self.ends.get(each, "ok") == "ok"]
        inputs = random.sample(usable, min(random.randint(0, 3), len(usable)))
        retries = random.choice(self.world.retries)
        options = m.TaskOptions(inputs=inputs, retries=retries, keep=random.random() < 0.6)
        data = task_id.encode()
        self.expected[task_id] = compute(data, [self.expected[each] for each in inputs])
        self.inputs[task_id], self.retries[data], self.held[task_id] = inputs, retries, False
        self.say(m.SubmitTask(task_id, DIGEST, 0.0, data, 0, options))

    def get(self, task_id):
        marker = first_marker(self.results.get(task_id, ()))
        if marker and marker.key not in self.files and not self.held[task_id]:
            self.held[task_id] = True
            self.say(t.CopyResult(task_id, marker.key, marker.value_bytes))

    def drop(self, task_id):
        del self.held[task_id]
        self.collect()

    def collect(self):
        needed = {*self.held, *(each for inputs in self.inputs.values() for each in inputs)}
        for task_id in [each for each in self.results if each not in needed]:
            self.release(self.results.pop(task_id))

    def release(self, buffers):
        if marker := first_marker(buffers):
            self.files.pop(marker.key, None)
            self.downloads.pop(marker.key, None)
            self.say(t.ReleaseResults([marker.key]))

    def task_with(self, key):
        markers = {task_id: first_marker(each) for task_id, each in self.results.items()}
        return next(
            (task_id for task_id, each in markers.items() if each and each.key == key), None
        )

    def arrived(self, order):
        task_id = self.task_with(order.key)
        assert self.files[order.key] == self.expected[task_id]
        self.held |= {task_id: False} if task_id in self.held else {}
        self.say(t.HoldValues({order.key: order.nbytes}))

    def take(self, task_id, buffers):
        assert first_marker(buffers) or bytes(buffers[0]) == self.expected[task_id]
        self.results[task_id] = buffers

    def provide(self, task_id):
        if task_id not in self.ends:
            self.asked[task_id] += 1
            return
        buffers = self.results.get(task_id, ())
        self.say(m.ProvideValue(task_id, bool(buffers), b"r", len(buffers)), buffers)

    def end(self, ended, buffers):
        assert ended.task_id not in self.ends, f"{ended.task_id} has ended twice"
        self.ends[ended.task_id] = ended.status
        del self.inputs[ended.task_id]
        if ended.status == "ok":
            self.take(ended.task_id, buffers)
        else:
            self.losses.append(ended.error.evalue)
        for _ in range(self.asked.pop(ended.task_id, 0)):
            self.provide(ended.task_id)
        self.collect()

    def replace_result(self, task_id, buffers):
        marker = first_marker(self.results.get(task_id, ()))
        if marker is None or marker.key in self.files:
            return
        if marker != first_marker(buffers):
            self.release(self.results[task_id])
        self.take(task_id, buffers)
        if self.held.get(task_id):
            self.held[task_id] = False
            self.get(task_id)

    def handle(self, message, buffers):
        match message:
            case m.TaskEnded():
                self.end(message, buffers)
            case m.FetchValues():
                for task_id in message.task_ids:
                    self.provide(task_id)
            case t.FetchValue() if (
                self.task_with(message.key) and message.key not in self.files
            ):
                self.fetch(message)
            case t.Piece():
                self.accept(message)
            case t.ReadPiece():
                self.serve(message, self.say)
            case t.CheckResults():
                keys = [key for key in message.keys if not self.task_with(key)]
                self.say(
                    t.ReleaseResults([k for k in keys if k.split(".")[0] not in self.inputs])
                )
            case t.ResultLost():
                self.losses.append(message.cause)
                self.held |= {message.task_id: False} if message.task_id in self.held else {}
            case t.ResultReplaced():
                self.replace_result(message.task_id, buffers)


class World:
    """A cluster, a program and faults, all chosen by a seed."""

    def __init__(self, seed):
        self.random = random = Random(seed)
        self.odds = {name: random.choice([0, 0, 0.1, 0.5]) for name in ("break", "full")}
        self.retries = random.choice([[0], [0, 1], [5]])
        self.now_s, self.has_lost_host = 0.0, False
        self.lines, self.peers, self.hosts, self.runs = {}, {}, {}, Counter()
        self.scheduler = Scheduler()
        self.sessions = Sessions(ClusterSecrets("", [], "", {}), "controller")
        self.tasks = Tasks(self.scheduler, self.sessions, Recording(None), ThrottledLog())
        for number in range(random.randint(2, 4)):
            Host(self, f"n{number}")
        if random.random() < 0.3:
            Engine(self, None)
        self.client = Client(self)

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
            case m.SubmitTask():
                tasks.submit(session, message, buffers, self.now_s)
            case m.TaskFinished() | m.TasksDropped():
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
                self.handle(EngineLost(session.id, cause, started_count))
            self.sessions.forget(session, cause, may_return=False)
            if session.role == "depot":
                self.tasks.data.transfers.part(session, cause, is_final=True)

    def flush(self):
        self.tasks.place(self.now_s)
        self.scheduler.validate()
        links = list(self.sessions.dirty)
        self.sessions.dirty.clear()
        for link in filter(lambda link: link.sender.waiting, links):
            first, *frames = link.sender.take(0)
            link.sender.forget()
            peer, rest = self.peers[link.session.id], deque(frames)
            for message in DECODERS[link.session.role](first).messages:
                buffers = [rest.popleft() for _ in range(getattr(message, "frame_count", 0))]
                self.send(link, partial(self.deliver, peer, message, buffers))

    def deliver(self, peer, message, buffers):
        if peer.is_alive:
            peer.handle(message, buffers)

    def pass_time(self, seconds):
        self.now_s += seconds
        self.handle(Tick())
        self.tasks.data.check_timers(self.now_s, is_restoring=False)
        for host in self.living():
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
        if dice < 0.45 or held is None:
            client.submit()
        elif dice < 0.6:
            client.drop(held)
        elif dice < 0.7:
            client.get(held)
        elif dice < 0.9:
            self.pass_time(random.choice([0.02, 0.3]))
        else:
            fault = random.choice([host.restart_depot, host.drain, host.vanish])
            fault()
            if fault != host.restart_depot:
                Host(self, f"n{len(self.hosts)}")

    def settle(self, is_done):
        for _ in range(STEPS_MAX):
            if not self.lines:
                if is_done():
                    return
                assert self.now_s < 300, "it is stuck"
                self.pass_time(1.0)
            self.step()
        raise AssertionError("it never comes to rest")

    def run(self):
        """Run the program, and check the promises."""
        client, locations = self.client, self.tasks.data.locations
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
            lambda: not (self.tasks.payload_count or any(h.files for h in self.hosts.values()))
        )
        assert not locations.results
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
        seen["again"] += sum(count > 1 for count in world.runs.values())
        seen["transfers"] += len(world.tasks.data.log().transfers)
    return seen


if __name__ == "__main__":
    logging.disable()
    sys.stdout.write(f"{dict(run_seeds(*map(int, sys.argv[1:])))}\n")
