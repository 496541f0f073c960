"""Stand-ins for engines, light enough that thousands fit on one machine.

Each has the two real links of an engine, over TCP with encryption and heartbeats. It runs no
code: it answers each task with None after a given time, and reports as `traffic.Engine` does.
"""

from __future__ import annotations

import contextlib
import multiprocessing
import selectors
import time
from collections.abc import Iterator, Sequence
from multiprocessing.connection import Connection

from msgspec.structs import replace

import parallelz
from benchmarks.traffic import Engine, Part, Report, Timeline, durations
from parallelz import settings
from parallelz.ids import number_of, series_end, session_of
from parallelz.protocol.connection import ConnectionInfo
from parallelz.protocol.messages import DropTasks, RunBatch, RunTask, TasksDropped
from parallelz.protocol.roles import ToEngine
from parallelz.system.files.descriptors import allow_open_files
from parallelz.transport.peer import PeerLink
from parallelz.transport.sockets import new_session_id

HOST_ENGINE_COUNT = 125  # in one process; ZeroMQ allows it 1,023 sockets
TIMERS_PERIOD_S = 0.5
JOIN_TIMEOUT_S = 120


class StandIn:
    """Connects a model of an engine to a real controller."""

    def __init__(self, info: ConnectionInfo, timeline: Timeline) -> None:
        session = new_session_id()
        self.bulk: PeerLink[ToEngine] = PeerLink(info, "bulk", "engine", ToEngine, session)
        self.control: PeerLink[ToEngine] = PeerLink(
            info, "control", "engine", ToEngine, session
        )
        self.model = Engine(timeline, self._send)
        self.message_count = 0  # as in `World`

    def _send(self, reports: Sequence[Report]) -> None:
        self.message_count += 1
        link = self.control if isinstance(reports[-1], TasksDropped) else self.bulk
        for report in reports:
            link.put(report)
        link.flush()
        # A send may swallow ZeroMQ's signal that something has arrived.
        self.model.world.at(0.0, self.receive, link)

    def receive(self, link: PeerLink[ToEngine]) -> None:
        parts, is_last = [], False
        for message, _ in link.receive():
            match message:
                case RunBatch():
                    parts += _parts_of(message)
                    is_last = message.is_last
                case RunTask(task_id, run):
                    number = number_of(task_id)
                    parts.append(Part(session_of(task_id), run, range(number, number + 1), 0.0))
                case DropTasks():
                    self.message_count += 1
                    self.model.give_back(message.task_ids)
        if parts:
            self.message_count += 1
            self.model.take(parts, is_last=is_last)
        link.flush()

    def tick(self) -> None:
        for link in (self.bulk, self.control):
            if link.welcome is None or link.receiver.unsent_ack_count:
                link.tick(time.monotonic())
                self.receive(link)


def _parts_of(batch: RunBatch) -> Iterator[Part]:
    numbers, start = batch.each_number, 0
    while start < len(numbers):
        end = series_end(numbers, start, len(numbers))
        series = range(numbers[start], numbers[end - 1] + 1)
        yield Part(batch.session_id, batch.run, series, batch.period_s)
        start = end


def _serve(info: ConnectionInfo, count: int, orders: Connection) -> None:
    """Be `count` engines. Answer each new duration of tasks with the number of messages."""
    allow_open_files()
    timeline, selector, tick_s = Timeline([1.0]), selectors.DefaultSelector(), 0.0
    engines = [StandIn(info, timeline) for _ in range(count)]
    selector.register(orders, selectors.EVENT_READ)
    for engine in engines:
        for link in (engine.bulk, engine.control):
            for socket in link.line.pollables:
                selector.register(socket.fd, selectors.EVENT_READ, (engine.receive, link))
    while True:
        for key, _ in selector.select(min(timeline.next_s, tick_s) - time.time()):
            if key.data is not None:
                timeline.at(time.time(), *key.data)
                continue
            timeline.use(durations(orders.recv(), is_even=True))
            orders.send(sum(engine.message_count for engine in engines))
        if (now_s := time.time()) >= tick_s:
            tick_s = now_s + TIMERS_PERIOD_S
            for engine in engines:
                timeline.at(now_s, engine.tick)
        while timeline.next_s <= now_s:
            timeline.call_next()


class StandIns:
    """A real cluster whose engines are stand-ins."""

    def __init__(self, client: parallelz.Client, hosts: Sequence[Connection]) -> None:
        self.client, self._hosts = client, hosts

    def prepare(self, task_s: float) -> int:
        """Let tasks take this long from now on; return the number of messages so far."""
        for host in self._hosts:
            host.send(task_s)
        return sum(host.recv() for host in self._hosts)


@contextlib.contextmanager
def stand_ins(count: int) -> Iterator[StandIns]:
    """Start a controller that listens on the loopback address, and `count` stand-ins."""
    context, hosts = multiprocessing.get_context("spawn"), []
    cluster = parallelz.Cluster(n=count, controller_ip="127.0.0.1")
    with contextlib.ExitStack() as processes, contextlib.ExitStack() as stack:
        stack.callback(cluster.stop_cluster_sync)
        cluster.start_controller_sync()
        client = stack.enter_context(cluster.connect_client_sync())
        file = settings.connection_file(cluster.profile_dir, cluster.cluster_id, "engine")
        info = replace(ConnectionInfo.decode(file.read_bytes()), ipc_url="")
        for first in range(0, count, HOST_ENGINE_COUNT):
            size, (ours, theirs) = min(HOST_ENGINE_COUNT, count - first), context.Pipe()
            process = context.Process(target=_serve, args=(info, size, theirs))
            process.start()
            theirs.close()
            processes.callback(process.join)
            processes.callback(process.kill)
            hosts.append(ours)
            client.wait_for_engines(first + size, timeout=JOIN_TIMEOUT_S)
        yield StandIns(client, hosts)
