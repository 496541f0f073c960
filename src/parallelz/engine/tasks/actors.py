"""The objects that stay on this engine as actors; `client.actors` has the other half.

A call of an actor is a direct task whose function is the actor's factory. So the engine has
provided the current globals, modules and initializers when the method runs.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from dataclasses import dataclass
from functools import partial
from typing import Any

from parallelz.engine.tasks.workqueue import QueuedTask
from parallelz.ids import TaskId, session_of
from parallelz.protocol.actor_calls import CLOSE, NEXT, Create
from parallelz.protocol.messages import ActorChanged, Message
from parallelz.serialize.functions.definitions import DefinedFunction
from parallelz.serialize.payload import PLAIN, SEEDED
from parallelz.structures.lru import LRU
from parallelz.system.python.event_loop import awaited
from parallelz.system.python.lending import running_methods

ENDED_COUNT_MAX = 1000


@dataclass(slots=True)
class _Actor:
    creation: Create
    factory: DefinedFunction | None  # as its client has sent it last
    value: Any = None
    iterator: Iterator[object] | None = None  # of a stream
    call_count: int = 0


class ActorTable:
    """Keeps the actors of an engine: objects that stay here, and whose methods clients call.

    Only the engine's main thread may change it.

    Attributes
    ----------
    open
        The actors by id, from the start of their factory until they have been closed.
    report
        Sends a message to the controller. The engine sets it.
    """

    def __init__(self) -> None:
        self.open: dict[TaskId, _Actor] = {}
        self.report: Callable[[Message], object] = lambda message: None
        self._ended: LRU[TaskId, Exception] = LRU(ENDED_COUNT_MAX)  # what their calls raise

    def prepare(
        self, task: QueuedTask, factory: Callable[..., object], args: tuple[Any, ...]
    ) -> tuple[Callable[..., object], int, tuple[object, ...]]:
        """Translate a task that creates or calls an actor into an ordinary function call.

        Return the function to call, the kind of call (`PLAIN`, perhaps with `SEEDED`), and its
        arguments. A task that creates an actor also registers it here.
        """
        if type(args[1]) is Create:
            args = (task.task_id, *args[1:])
            self.open[task.task_id] = _Actor(args[1], task.function)
            self.report(ActorChanged(task.task_id, is_open=True))
        function, actor = partial(_run, factory), self.open.get(args[0])
        if actor is not None and task.session_id == session_of(args[0]):
            actor.factory = task.function
        if actor is None or actor.creation.seed is None:
            return function, PLAIN, args
        # Counted here, because tasks call an actor, too, and no stream may be used twice.
        index = (actor.creation.number, actor.call_count)
        actor.call_count += 1
        return function, PLAIN | SEEDED, (*args, index, actor.creation.seed)

    def closing_task(self, actor_id: TaskId) -> QueuedTask | None:
        """Return a made-up task in which the engine can close an actor on its own.

        Return None if the actor is closed already.
        """
        if (actor := self.open.get(actor_id)) is None:
            self.report(ActorChanged(actor_id, is_open=False))
            return None
        return QueuedTask(session_of(actor_id), [-1], 1, actor.factory, b"")

    def find(self, actor_id: TaskId) -> _Actor:
        """Return the open actor with this id, or raise an error that says why there is none."""
        if actor_id in self.open:
            return self.open[actor_id]
        unknown = RuntimeError("this actor was closed, or it was never created on this cluster")
        raise self._ended.get(actor_id, unknown).with_traceback(None)

    def end(self, actor_id: TaskId, error: BaseException | None = None) -> None:
        """Remove an actor that was closed or could not be created, and tell the controller.

        Later calls raise `error`, which is what its constructor raised, or else an error that
        says that it is closed.
        """
        self._ended.pop(actor_id, None)
        if (actor := self.open.pop(actor_id, None)) is not None:
            closed = RuntimeError(
                f"the actor {actor.creation.name} is closed: close() was called, or the client"
                " that created it has closed or was out of reach for too long"
            )
            self._ended.put(actor_id, error if isinstance(error, Exception) else closed)
        self.report(ActorChanged(actor_id, is_open=False))


actors = ActorTable()


def _run(
    factory: Callable[..., object], actor_id: TaskId, /, *args: object, **kwargs: object
) -> object:
    # This must not name `actors`, because seeded calls restore the data of their function.
    running_methods.append(actor_id)
    try:
        return _operate(factory, actor_id, args[0], args[1:], kwargs)
    finally:
        running_methods.clear()


def _operate(
    factory: Callable[..., object],
    actor_id: TaskId,
    operation: Any,  # noqa: ANN401 - see `actor_calls`
    args: tuple[object, ...],
    kwargs: dict[str, object],
) -> object:
    if type(operation) is Create:
        _create(actor_id, partial(factory, *args, **kwargs))
        return None
    if operation == CLOSE:
        _close(actor_id)
        return None
    actor = actors.find(actor_id)
    if callable(operation):
        return awaited(operation(actor.value, *args, **kwargs))
    if operation == NEXT:
        assert actor.iterator is not None
        return next(((value,) for value in actor.iterator), ())
    method = getattr(actor.value, operation)
    if not callable(method):
        raise TypeError(
            f"{actor.creation.name}.{operation} is not a method. To read it, use"
            f" actor.apply_sync(getattr, {operation!r})"
        )
    return awaited(method(*args, **kwargs))


def _create(actor_id: TaskId, factory: Callable[[], object]) -> None:
    actor = actors.open[actor_id]
    try:
        actor.value = awaited(factory())
        if actor.creation.is_stream:
            actor.iterator = iter(actor.value)
    except BaseException as error:
        actors.end(actor_id, error)
        raise


def _close(actor_id: TaskId) -> None:
    actor = actors.open.get(actor_id)
    try:
        if actor is not None:
            for each in {id(each): each for each in (actor.iterator, actor.value)}.values():
                if callable(close := getattr(each, "close", None)):
                    awaited(close())
    finally:
        actors.end(actor_id)
