"""The models of engines, depots, the client and a disk for `simulation.hosts`."""

from __future__ import annotations

import hashlib
from collections import Counter, deque
from functools import partial

from parallelz.ids import number_of, session_of
from parallelz.protocol import messages as m
from parallelz.protocol import transfers as t
from parallelz.protocol.held import Marker, first_marker, key_of, marker_in, markers_for
from parallelz.scheduler.events import EngineArrived
from parallelz.store.argument_files import StoredFile

DIGEST = b"f"


def compute(argument: bytes, inputs: list[bytes]) -> bytes:
    """The function of all tasks. A few results need more than one piece."""
    digest = hashlib.sha256(b"".join([argument, *(each[-32:] for each in inputs)])).digest()
    return digest * (8000 if digest[0] < 8 else 10)


class Disk:
    """A fake of `ArgumentFiles`, which takes its time."""

    def __init__(self, world):
        self.world, self.files, self.written = world, {}, deque()

    def put(self, number, head, blobs):
        def write():
            self.files[number] = memoryview(head), memoryview(b"".join(blobs))
            self.written.append((number, ""))

        self.world.send("disk", write)

    def remove(self, numbers):
        for number in numbers:
            self.world.send("disk", partial(self.files.pop, number))

    def stored(self):
        self.written.clear()
        return [StoredFile(number, *file) for number, file in sorted(self.files.items())]


class Peer:
    """A process with links to the controller."""

    def __init__(self, world, role, host, name="", depot=""):
        self.world, self.is_alive = world, True
        name = name or f"{role}{len(world.peers)}"
        info = m.PeerInfo(host, host, 1)
        self.hello = m.Hello(0, name, role, "control", "", 0, "", info, depot=depot)
        world.peers[name] = self
        self.connect()

    def connect(self):
        """Join a controller, the first or a later one."""
        self.session = self.world.sessions.link_of(self.hello).session
        for link in self.session.links:
            link.routing_id = b"connected"

    def say(self, message, buffers=()):
        self.world.send(self.session.id, partial(self.world.receive, self, message, buffers))


class Reader(Peer):
    """What depots and clients have in common: they fetch values, and serve those they have."""

    def __init__(self, *args, files):
        self.files = files
        super().__init__(*args)

    def connect(self):
        super().connect()
        self.downloads, self.parked = {}, []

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
        self.host = host
        super().__init__(host.world, "depot", host.name, files=host.files)

    def connect(self):
        super().connect()
        sizes = {key: len(data) for key, data in self.files.items()}
        self.say(t.DepotOpened(self.host.name, self.host.name, sizes))
        self.say(t.DepotMeasured(0, 1000 if self.host.count_max < 5 else 10**6))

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
        self.kept, self.unheard = {}, []  # results that no controller has handled
        self.unstored = None  # the task and the result that wait for room
        super().__init__(world, "engine", name or "head", "", name)
        self.host = host

    def connect(self):
        super().connect()
        self.queue, self.revoked, self.started = deque(), set(), []
        self.world.tasks.data.expect_depot(self.session)
        self.world.handle(EngineArrived(self.session.engine, self.session.site))

    def report(self, finished, buffers=()):
        self.unheard.append((finished, buffers))
        self.say(finished, buffers)

    def return_to_controller(self):
        """Say what it has started, and repeat the results that may have been lost."""
        tasks = [task for task, _ in [*self.unheard, *filter(None, [self.unstored])]]
        self.started = [(task.task_id, task.run) for task in tasks]
        self.world.seen["tasks across restarts"] += len(tasks)
        ids, runs = [task.task_id for task in tasks], [task.run for task in tasks]
        returned = m.EngineReturned(ids, runs, len(ids))
        self.world.tasks.handle(returned, self.session.id, self.world.now_s)
        for result in self.unheard:
            self.say(*result)

    def handle(self, message, buffers):
        match message:
            case t.KeepResults():
                for number in range(message.first_number, message.first_number + message.count):
                    self.kept[message.session_id, number] = message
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
        return bytes(buffer) if marker is None else self.host.files.get(marker.key, marker)

    def enqueue(self, task, inputs):
        self.queue.append((task, inputs))
        self.world.send((self, "runs"), self.run)

    def run(self):
        if self.unstored or not self.queue:
            return
        task, inputs = self.queue.popleft()
        if not self.is_alive or (task.task_id, task.run) in self.revoked:
            return
        self.started.append((task.task_id, task.run))
        direct = [
            number_of(each) for each, _ in self.started if each in self.world.client.direct
        ]
        assert direct == sorted(direct), "direct tasks must start in order"
        if absent := [each.key for each in inputs if isinstance(each, Marker)]:
            assert self.host.removed.issuperset(absent), f"{task.task_id} lacks its inputs"
            for key in absent:
                self.say(t.CopyLost(key, "removed"))
            how = {"error": m.ErrorInfo("OSError", "removed"), "retry_after_s": 1}
            self.report(m.TaskFinished(task.task_id, "unmet", 0, 0, run=task.run, **how))
            return
        self.world.runs[task.data] += 1
        self.finish(task, [compute(task.data, inputs)])

    def store_again(self):
        if self.unstored and self.is_alive:
            self.finish(*self.unstored)
            for _ in self.queue:
                self.world.send((self, "runs"), self.run)

    def finish(self, task, buffers):
        self.unstored, place = None, (session_of(task.task_id), number_of(task.task_id))
        order = self.kept.get(place)
        if order and not self.host.is_full():
            key = key_of(task.task_id, f"{self.session.id}x{task.run}")
            self.host.files[key] = buffers[0]
            buffers = [marker.encode() for marker in markers_for(key, buffers)]
        elif order and order.is_required and not order.is_hopeless:
            self.unstored = task, buffers
            self.world.seen["waits for room"] += 1
            self.say(t.RoomWanted(*place, len(buffers[0])))
            return
        ran_s = self.world.random.choice([1e-4, 0.5])
        self.report(
            m.TaskFinished(task.task_id, "ok", 0.0, ran_s, b"r", 1, run=task.run), buffers
        )


class Host:
    def __init__(self, world, name):
        self.world, self.name, self.files = world, name, {}
        self.count_max, self.removed = world.random.choice(world.counts_max), set()
        world.hosts[name] = self
        self.depot, self.past_depots = Depot(self), []
        self.engines = [Engine(world, self) for _ in range(world.random.randint(1, 2))]

    def is_full(self):
        count = len(self.files) + len(self.depot.downloads)
        return count >= self.count_max or self.world.chance("full")

    def remove_files(self):
        self.world.has_lost_host = True
        self.removed.update(self.files)
        self.files.clear()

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
        self.direct, self.options = {}, {}  # the engine and the options, by task
        self.held = {}  # what the program holds, by task: whether it waits for a copy
        self.results, self.losses, self.asked = {}, [], Counter()
        self.say(m.DefineFunction(DIGEST, "f"))

    def submit(self, inputs=None):
        random = self.world.random
        usable = [each for each in self.held if self.ends.get(each, "ok") == "ok"]
        if inputs is None:
            inputs = random.sample(usable, min(random.randint(0, 3), len(usable)))
        retries = random.choice(self.world.retries)
        options = m.TaskOptions(inputs=inputs, retries=retries, keep=random.random() < 0.6)
        task_id = self.expect(options)
        self.say(self.submission_of(task_id))
        return task_id

    def submit_direct(self):
        """Send tasks to one engine, with results that are ready among their arguments."""
        random = self.world.random
        engine = random.choice(random.choice(self.world.living()).engines)
        ready = [each for each in self.held if self.ends.get(each) == "ok"]
        for _ in range(random.randint(1, 3)):
            inputs = random.sample(ready, min(random.randint(0, 2), len(ready)))
            options = m.TaskOptions(inputs=inputs, keep=random.random() < 0.6)
            task_id = self.expect(options)
            self.direct[task_id] = engine
            self.say(self.submission_of(task_id))

    def submission_of(self, task_id):
        rest = DIGEST, 0.0, task_id.encode(), 0, self.options[task_id]
        if (engine := self.direct.get(task_id)) is None:
            return m.SubmitTask(task_id, *rest)
        engine_id = engine.session.engine.engine_id if engine.is_alive else 10**6
        return m.SubmitDirect(number_of(task_id), [engine_id], *rest)

    def expect(self, options):
        task_id = f"client-{len(self.expected)}"
        data, inputs = task_id.encode(), options.inputs
        self.expected[task_id] = compute(data, [self.expected[each] for each in inputs])
        self.inputs[task_id], self.retries[data] = inputs, options.retries
        self.held[task_id], self.options[task_id] = False, options
        return task_id

    def submit_maps(self):
        """Submit a kept map, and maps over it that take one part or several per task."""
        random, first = self.world.random, len(self.expected)
        options = m.TaskOptions(retries=random.choice(self.world.retries), keep=True)
        parts = [self.expect(options) for _ in range(random.randint(2, 12))]
        self.say(m.SubmitMap(first, DIGEST, 0.0, [each.encode() for each in parts], options))
        for size in random.choice([[1], [4], [1, 4]]):
            used = parts
            parts = [self.submit(used[at : at + size]) for at in range(0, len(used), size)]
            for task_id in used:
                self.drop(task_id)
        self.world.seen["maps over maps"] += 1

    def submit_shuffle(self):
        """Submit kept pieces, and tasks that each join every second or third of them."""
        random, first = self.world.random, len(self.expected)
        options = m.TaskOptions(retries=random.choice(self.world.retries), keep=True)
        count = random.randint(2, 3)
        pieces = [self.expect(options) for _ in range(count * random.randint(5, 6))]
        self.say(m.SubmitMap(first, DIGEST, 0.0, [each.encode() for each in pieces], options))
        for start in range(count):
            self.submit(pieces[start::count])
        for task_id in random.sample(pieces, len(pieces) - 2):
            self.drop(task_id)
        self.world.seen["shuffles"] += 1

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

    def return_to_controller(self):
        self.asked.clear()
        self.say(t.HoldValues({key: len(data) for key, data in self.files.items()}))
        for task_id in [each for each, waits in self.held.items() if waits]:
            self.held[task_id] = False
            self.get(task_id)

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
        elif ended.task_id in self.direct and ended.status == "engine-lost":
            self.world.has_lost_host = True  # its engine may only have been drained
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
