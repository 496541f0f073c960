"""A simulated client: submits, asks, and remembers what it was told."""

from __future__ import annotations

from collections.abc import Sequence

import msgspec

from parallelz.ids import Digest, EngineId, TaskId, ranges, task_id_of
from parallelz.protocol.buffers import Buffer
from parallelz.protocol.envelope import Item
from parallelz.protocol.known_definitions import SentDefinitions
from parallelz.protocol.messages import (
    BatchEnded,
    ConfirmTasks,
    DefineFunction,
    EngineJoined,
    EngineLeft,
    FetchValues,
    Goodbye,
    Message,
    Notice,
    ProvideValue,
    Refused,
    Reply,
    ResumeTasks,
    SubmitDirect,
    SubmitMap,
    SubmitTask,
    TaskEnded,
    TaskOptions,
    TasksConfirmed,
    Welcome,
)
from parallelz.protocol.roles import ToClient
from parallelz.protocol.slices import Items, RangeCalls, for_message
from parallelz.settings import PAYLOAD_BYTES_MAX
from simulation.history import each_end_of
from simulation.network import Network
from simulation.peers import SimProcess
from simulation.work import Kind, Plan, SimWork, pickles_of, unframed, work_for

LINGER_S = 0.002  # from the goodbye to the end of the process
DIGESTS = [Digest(bytes([n]) * 16) for n in range(4)]
LARGE_DIGEST, PART_DIGEST = Digest(b"L" * 16), Digest(b"P" * 16)
LARGE_PERIOD = 8  # one of so many submissions calls a function that reads large data
PART = bytes(PAYLOAD_BYTES_MAX + 1)  # so the history does not have it


class SimClient(SimProcess):
    """Submits what it is told to, and keeps every answer.

    Attributes
    ----------
    plans
        All that it submitted, by id.
    ends, replies
        Every answer that came, also those that should not have. The first one counts.
    answered_s
        When that came (Unix time).
    safe_count
        So many of its tasks, the first ones, are safe, as the controller has confirmed.
    is_warned
        Whether it was told, when it left, that its large tasks are not safe.
    aborted
        Of its tasks, those that somebody asked not to be run.
    interrupts
        Whether it interrupted engines, whatever they ran.
    """

    def __init__(self, network: Network, name: str, host: str, pid: int) -> None:
        super().__init__(network, name, "client", host, pid)
        self.plans: dict[TaskId, Plan] = {}
        self.ends: dict[TaskId, list[tuple[TaskEnded, Sequence[Buffer]]]] = {}
        self.answered_s: dict[TaskId, float] = {}
        self.replies: dict[int, list[Reply]] = {}
        self.engine_ids: list[EngineId] = []
        self.aborted: dict[TaskId, None] = {}
        self.is_leaving = False
        self.is_warned = False
        self.safe_count = 0
        self.interrupts = False
        self.is_given_up = False  # the controller refused it
        self._sent = SentDefinitions()
        self._defined: dict[Digest, Message] = {}
        self._requests: dict[int, Message] = {}  # without an answer
        self._asked_for: dict[TaskId, bool] = {}  # results that other tasks need
        self._sent_count = 0  # of `plans`; the rest is put and not flushed
        self._loop = self.loop(self._step)
        self.bulk = self.link("bulk", ToClient, self._loop)
        self.control = self.link("control", ToClient, self._loop)
        self.bulk.introduction = self._introduce_bulk
        self.control.introduction = self._introduce_control
        self.control.is_repeated = False

    @property
    def is_present(self) -> bool:
        """Whether it is there and means to stay."""
        return self.is_alive and not self.is_leaving

    @property
    def is_satisfied(self) -> bool:
        """Whether it has all answers, and has told so."""
        return (
            self.bulk.welcome is not None
            and self.control.welcome is not None
            and len(self.ends) == len(self.plans)
            and all(self.replies.values())
            and not (self.bulk.sender.kept_count or self.control.sender.kept_count)
        )

    # -- what it is told to do -------------------------------------------------------------

    def submit(
        self, work: SimWork, options: TaskOptions | None = None, frame: bytes = b""
    ) -> TaskId:
        """Submit one balanced task."""
        (task_id,) = self._plan("balanced", [work], options, frame)
        digest = self._define()
        frames = [frame] if frame else []
        data = msgspec.msgpack.encode(work)
        now_s = self.timeline.wall_clock()
        message = SubmitTask(task_id, digest, now_s, data, len(frames), options)
        self.bulk.put(message, frames)
        self._loop.wake()
        return task_id

    def submit_together(
        self, works: list[SimWork], each_options: list[TaskOptions | None]
    ) -> None:
        """Submit balanced tasks with different options in one message."""
        first = len(self.plans)
        for work, options in zip(works, each_options, strict=True):
            self._plan("balanced", [work], options)
        items = [msgspec.msgpack.encode(work) for work in works]
        now_s = self.timeline.wall_clock()
        message = SubmitMap(first, self._define(), now_s, items, each_options=each_options)
        self.bulk.put(message)
        self._loop.wake()

    def submit_map(self, works: list[SimWork], options: TaskOptions | None) -> list[TaskId]:
        """Submit a slice of balanced tasks, which is a frame every third time or so."""
        items: Items = [*map(msgspec.msgpack.encode, works)]
        if works[0].value % 3 == 0:
            items = pickles_of(items, is_frame=True)
        return self._submit_slice(works, options, *for_message(items))

    def submit_range(self, numbers: range, options: TaskOptions | None) -> list[TaskId]:
        """Submit a slice of a map over a range."""
        works = [*map(work_for, numbers)]
        return self._submit_slice(works, options, RangeCalls.of(numbers), [])

    def _submit_slice(
        self,
        works: list[SimWork],
        options: TaskOptions | None,
        items: Items,
        frames: Sequence[Buffer],
    ) -> list[TaskId]:
        first = len(self.plans)
        task_ids = self._plan("balanced", works, options)
        now_s = self.timeline.wall_clock()
        message = SubmitMap(first, self._define(), now_s, items, options, [], [], len(frames))
        self.bulk.put(message, frames)
        self._loop.wake()
        return task_ids

    def submit_direct(self, work: SimWork, engine_ids: list[EngineId]) -> list[TaskId]:
        """Submit one task to each of these engines."""
        first = len(self.plans)
        task_ids = self._plan("direct", [work] * len(engine_ids), None, b"", engine_ids)
        data = msgspec.msgpack.encode(work)
        now_s = self.timeline.wall_clock()
        options = TaskOptions(creates_actor=True) if work.actor_s else None
        self.bulk.put(SubmitDirect(first, engine_ids, self._define(), now_s, data, 0, options))
        self._loop.wake()
        return task_ids

    def send(self) -> None:
        """Send what was submitted now, as an envelope of its own."""
        self._loop.wake()
        self.bulk.flush()

    def leave(self) -> None:
        """End as soon as all that was submitted is safe; no result is awaited."""
        self.is_leaving = True
        if not self.plans:
            self._part()
            return
        self.bulk.put(ConfirmTasks(len(self.plans), is_leaving=True))
        self._loop.wake()

    def _part(self) -> None:
        if self.timeline.random.random() < 0.5:
            self.die("it was killed as soon as that could do no harm")
            return
        self.bulk.put(Goodbye("the client was closed"))
        self._loop.wake()
        self.timeline.after(LINGER_S, lambda: self.die("it was closed"))

    def next_request_id(self) -> int:
        """Return the id of the request that is about to be made."""
        return len(self.replies)

    def ask(self, request_id: int, message: Message) -> None:
        """Say something past the queue that is answered by a `Reply`."""
        self.replies[request_id] = []
        self._requests[request_id] = message
        self.control.put(message)
        self._loop.wake()

    def _plan(
        self,
        kind: Kind,
        works: list[SimWork],
        options: TaskOptions | None,
        frame: bytes = b"",
        engine_ids: Sequence[EngineId] = (),
    ) -> list[TaskId]:
        task_ids = []
        for index, work in enumerate(works):
            task_id = task_id_of(self.session_id, len(self.plans))
            engine_id = engine_ids[index] if engine_ids else EngineId(-1)
            self.plans[task_id] = Plan(task_id, kind, work, options, engine_id, frame)
            task_ids.append(task_id)
        return task_ids

    def _define(self) -> Digest:
        digest = DIGESTS[len(self.plans) % len(DIGESTS)]
        parts = []
        if len(self.plans) % LARGE_PERIOD == 0:
            digest, parts = LARGE_DIGEST, [PART_DIGEST]
        if self._sent.has(digest):
            return digest
        for part in self._sent.add(digest, 0, [(part, len(PART)) for part in parts]):
            self._say_what(DefineFunction(part, "data", PART))
        self._say_what(DefineFunction(digest, f"function_{digest[0]}", parts=parts))
        return digest

    def _say_what(self, definition: DefineFunction) -> None:
        self._defined[definition.digest] = definition
        self.bulk.put(definition)

    # -- what a controller is told that knows nothing of it --------------------------------

    def _introduce_bulk(self, envelope_count: int) -> list[Item]:
        numbers = [
            number
            for number, task_id in enumerate(self.plans)
            if task_id not in self.ends and number < self._sent_count
        ]
        self.timeline.note(self.name, "comes back", f"for {len(numbers)} tasks")
        resume: Item = (ResumeTasks(ranges(numbers), envelope_count), ())
        if self.is_leaving:
            # The answer may be lost.
            self.bulk.put(ConfirmTasks(len(self.plans), is_leaving=True))
        return [*((message, ()) for message in self._defined.values()), resume]

    def _introduce_control(self, _: int) -> list[Item]:
        return [(message, ()) for message in self._requests.values()]

    # -- what it does by itself ------------------------------------------------------------

    def _step(self) -> float | None:
        for link in (self.bulk, self.control):
            for message, buffers in link.receive():
                self._take_in(message, buffers)
        if not self.is_alive:
            return None
        if self.bulk.welcome is not None:
            self._sent_count = len(self.plans)
        self.bulk.flush()
        self.control.flush()
        return self.next_tick_s(self.bulk, self.control)

    def _take_in(  # noqa: C901, PLR0912 - one arm for each kind of message, and nothing else
        self, message: Message, buffers: Sequence[Buffer]
    ) -> None:
        match message:
            case BatchEnded():
                for single in each_end_of(message, self.session_id, buffers):
                    self._take_in(single, ())
            case TaskEnded():
                data, buffers = unframed(message.data, buffers)
                message = msgspec.structs.replace(message, data=data, frame_count=len(buffers))
                self.timeline.note(self.name, "hears", f"{message.task_id} {message.status}")
                self.answered_s.setdefault(message.task_id, self.timeline.wall_clock())
                self.ends.setdefault(message.task_id, []).append((message, list(buffers)))
                if self._asked_for.pop(message.task_id, False):
                    self._provide(message.task_id)
            case Reply():
                self._requests.pop(message.request_id, None)
                self.replies.setdefault(message.request_id, []).append(message)
            case FetchValues():
                for task_id in message.task_ids:
                    self._provide(task_id)
            case Notice():
                self.is_warned = self.is_leaving or self.is_warned
            case TasksConfirmed():
                if message.number_end > self.safe_count:
                    self.safe_count = message.number_end
                    self._part()
            case Refused():
                self.is_given_up = True
                self.die(f"refused: {message.reason}")
            case Goodbye():
                self.die(message.reason)
            case _:
                self._learn(message)

    def _learn(self, message: Message) -> None:
        """Take in who is there."""
        match message:
            case Welcome():
                for engine in message.engines:
                    self._meet(engine.engine_id)
            case EngineJoined():
                self._meet(message.engine.engine_id)
            case EngineLeft():
                if message.engine_id in self.engine_ids:
                    self.engine_ids.remove(message.engine_id)
            case _:
                pass

    def _meet(self, engine_id: EngineId) -> None:
        if engine_id not in self.engine_ids:
            self.engine_ids.append(engine_id)

    def _provide(self, task_id: TaskId) -> None:
        """Send a result that another task needs, as soon as it is here."""
        if task_id in self.plans and task_id not in self.ends:
            self._asked_for[task_id] = True
            return
        for ended, buffers in self.ends.get(task_id, ()):
            if ended.status == "ok":
                value = ProvideValue(task_id, data=ended.data, frame_count=ended.frame_count)
                self.control.put(value, buffers)
                return
        self.control.put(ProvideValue(task_id, is_held=False))
