"""An engine: two threads, each with its own connection.

The *main* thread owns `bulk`. It waits there for envelopes of tasks, runs the tasks in order
and sends the results itself, so that a round trip needs no switch between threads. Results of
short tasks travel together: they are sent when the queue is empty, or a little after the first
of them (`tasks.flush_interval`).

The *I/O* thread owns `control` and responds at once, whatever the main thread is doing: it
revokes tasks, interrupts and stops. If the main thread starts a long task while it still holds
results of others, the I/O thread sends these, on `control`. It also sends what a long task has
printed so far (`tasks.live_output`), and follows its programs (`tasks.monitor`).

If the controller was replaced, the I/O thread immediately reports to the new one which tasks
have started here. The engine keeps its names and modules.
"""

from __future__ import annotations

import atexit
import contextlib
import logging
import math
import os
import signal
import threading
import time
from collections.abc import Callable, Sequence
from functools import partial
from types import FrameType
from typing import Any

from msgspec.structs import replace

from parallelz.engine.crash_log.log import OPEN_COUNT_MAX, CrashLog, Phase
from parallelz.engine.debugger.breakpoints import debugging
from parallelz.engine.isolation.forked import call_in_children
from parallelz.engine.isolation.memory import FreedMemory
from parallelz.engine.isolation.randomness import draw_other_numbers
from parallelz.engine.isolation.signal_handlers import SignalHandlers, stop_alarm, without_alarm
from parallelz.engine.options import EngineOptions
from parallelz.engine.runtime.namespace import Main
from parallelz.engine.runtime.output import output
from parallelz.engine.runtime.startup import run_startup
from parallelz.engine.stacks import serve_dumps, take_stacks
from parallelz.engine.tasks import flush_interval
from parallelz.engine.tasks.batch_runner import BatchRunner
from parallelz.engine.tasks.grace import Grace
from parallelz.engine.tasks.import_hooks import watch_imports
from parallelz.engine.tasks.interrupts import INTERRUPT_TASK_SIGNAL, Interrupts
from parallelz.engine.tasks.kept_results import KeptResults
from parallelz.engine.tasks.leftovers import Leftovers
from parallelz.engine.tasks.live_output import LiveSender
from parallelz.engine.tasks.monitor import EARLY_S
from parallelz.engine.tasks.results import Results, hand_over
from parallelz.engine.tasks.runner import MainThreadCall, Outcome, Runner
from parallelz.engine.tasks.workqueue import QueuedBatch, QueuedTask, WorkQueue
from parallelz.engine.widgets.relay import relay
from parallelz.errors import UnknownFunction
from parallelz.ids import Digest, SessionId
from parallelz.options.values import signal_number
from parallelz.protocol.buffers import Buffer
from parallelz.protocol.connection import ConnectionInfo
from parallelz.protocol.envelope import Item
from parallelz.protocol.messages import (
    ClearNamespace,
    DebuggerSaid,
    DefineFunction,
    DropTasks,
    EngineReturned,
    Goodbye,
    InterruptTask,
    Leaving,
    LinkName,
    Message,
    NamespaceCleared,
    Refused,
    RunBatch,
    RunTask,
    SendSignal,
    SignalSent,
    StopEngine,
    TakeStacks,
    TasksDropped,
    TellDebugger,
    TraceTasks,
    Welcome,
    WidgetsUsed,
)
from parallelz.protocol.roles import ToEngine
from parallelz.protocol.safe_strings import text_of
from parallelz.protocol.states import LEAKED
from parallelz.protocol.transfers import KeepResults
from parallelz.serialize.functions.definitions import DefinedFunction, FunctionTable
from parallelz.serialize.modules import uploaded_files
from parallelz.serialize.modules.importer import importable
from parallelz.serialize.reducers.arrays import is_left_alone
from parallelz.system.lending import lenders
from parallelz.system.memory import available_bytes
from parallelz.transport.endpoint import endpoint_for
from parallelz.transport.peer import PeerLink, PeerPoller
from parallelz.transport.pool import Pool
from parallelz.transport.sockets import Waker, peer_info, term_context
from parallelz.transport.value_files import ValueFiles

logger = logging.getLogger(__name__)

TIMERS_PERIOD_S = 0.02  # the main thread does not check its timers after each task
ORPHANED = "its supervisor is gone"
ORPHAN_GRACE_S = 0.3  # to finish what clients sent before they knew
TASK_GRACE_S = 0.25  # for the running task to end; then the process ends anyway
TERMINATED = "stopped by SIGTERM, as when its cluster or batch job ends"
EXIT_BROKEN = 76
EXIT_REFUSED = 77  # a status that tasks are unlikely to exit with

Handler = Callable[[int, FrameType | None], object]
BUSY_TRIM_DELAY_S = 1.0  # the next tasks would only ask for the same memory again


class Engine:
    """One engine process, from its first message to its end.

    Parameters
    ----------
    info
        Connection info for the role ``engine``.
    session_id
        The id of this engine, which its supervisor knows, too.
    parent_fd
        Read end of a pipe that breaks when the supervisor ends. None: the engine has no
        supervisor.
    options
        The engine reports its labels and resources to the controller.
    started
        Where it notes the tasks that it starts, and their results.
    files
        The large values of its depot. None: it has no depot.

    Attributes
    ----------
    runtime_dir
        The private directory of the cluster, if the controller is on this host.

    Raises
    ------
    StartupFailed
        If the startup file or code fails. The controller never hears of such an engine.
    """

    def __init__(
        self,
        info: ConnectionInfo,
        session_id: SessionId,
        parent_fd: int | None,
        options: EngineOptions,
        started: CrashLog,
        files: ValueFiles | None,
    ) -> None:
        self._info = info
        self._options = options
        self._session_id = session_id
        self._main = Main()
        watch_imports()
        importable.started_s = importable.started_s or time.time()  # or that of preloading
        self.runtime_dir = endpoint_for(info).runtime_dir
        uploaded_files.keep_in(self.runtime_dir)
        run_startup(self._main, options)
        self._functions = FunctionTable(self._main.names)
        self._main.before_clear.append(self._functions.clear)
        self._queue = WorkQueue()
        self._started = started
        self._runner = Runner(self._main)
        self._freed = FreedMemory()
        self._leftovers = Leftovers(
            started, None if parent_fd is None else options.memory_limit
        )
        self._available_bytes = available_bytes()
        self._sharing = Pool.of(info, session_id)
        self._kept = None if files is None else KeptResults(files, self._report)
        self._parent = parent_fd
        if parent_fd is not None:
            serve_dumps(started)
        # Before a controller can hear of it; see `Supervises.starting`.
        started.enter(Phase.WORKING)
        self._bulk = self._link("bulk")
        self._bulk.open_values = None if files is None else files.open_values
        self._control = self._link("control")
        self._control.introduction = self._introduce
        self._main_waker = Waker()
        self._io_waker = Waker()
        self._results = Results(self._queue)
        self._batch_runner = BatchRunner(
            self._runner, started, self._results, self._sharing.room_for, self._kept
        )
        self._bulk_controller_id = ""
        self._rescue_s = math.inf  # when the I/O thread looks for overdue results
        self._live = LiveSender(self._control, self._io_waker)
        self._monitor_s = 0.0
        self._interrupts = Interrupts(self._runner, self._io_waker)
        self._orphaned_s = math.inf  # when the supervisor was found gone
        self.before_first_task: list[Callable[[], object]] = []
        # Called when the engine ends.
        self.at_end: list[Callable[[], object]] = [self._runner.tracing.close]
        self._between: list[Callable[[], object]] = []  # called between two tasks
        self._reports: list[Message] = []  # of any thread, for `control`
        self._stop_reason = ""
        self._grace: Grace | None = None
        self._exit_code = 0
        self._must_crash = False  # so that mpiexec ends all ranks, and they are replaced
        self._main_is_done = threading.Event()
        self._main_thread_id = threading.get_ident()
        # And Python's own handlers.
        self._handlers: dict[int, tuple[Handler, Handler | int]] = {
            signal.SIGINT: (self._interrupts.on_sigint, signal.default_int_handler),
            INTERRUPT_TASK_SIGNAL: (self._interrupts.on_task_signal, signal.SIG_DFL),
            signal.SIGTERM: (self._on_terminate, signal.SIG_DFL),
        }
        own = [each for pair in self._handlers.values() for each in pair]
        self._left_handlers = SignalHandlers(own, lambda: self._runner.running is not None)

    def _link(self, name: LinkName) -> PeerLink[ToEngine]:
        return PeerLink(
            self._info,
            name,
            "engine",
            ToEngine,
            self._session_id,
            labels=self._options.labels,
            resources=self._options.offered_resources,
            is_supervised=self._parent is not None,
            leases=self._sharing.leases,
            depot="" if self._kept is None else self._kept.files.id,
            peer=replace(
                peer_info(),
                engine_count_max=self._options.engine_count_max,
                job_end_s=self._options.job_times_s[0],
                job_span_s=self._options.job_times_s[1],
                memory_limit=self._options.memory_limit or 0,
                available_bytes=self._available_bytes,
            ),
        )

    def run(self) -> int:
        """Run tasks until the engine is told to stop; return the exit status.

        Call this in the main thread.
        """
        for number, (handler, _) in self._handlers.items():
            signal.signal(number, handler)
        call_in_children(self.disown)
        lenders[:] = [self]
        self._runner.monitor.on_work = self._io_waker.wake
        self._runner.monitor.install(self._session_id)
        output.on_news = relay.on_news = self._live.note
        output.install()
        debugging.install(self._say, self._options)
        io_thread = threading.Thread(target=self._run_io, name="engine-io", daemon=True)
        io_thread.start()
        try:
            self._run_main()
        except BaseException as error:
            # For example, from a signal handler that a task has left behind.
            what = f"{type(error).__name__} was raised between two tasks: {text_of(error)}"
            self.stop(what, EXIT_BROKEN)
            raise
        finally:
            self._main_is_done.set()
            self._io_waker.wake()
            io_thread.join()
            for call in self.at_end:
                call()
            self._bulk.close(linger_s=0.5)
            self._sharing.close()
            self._main_waker.close()
            self._io_waker.close()
            term_context()
        return self._exit_code

    def disown(self) -> None:
        """Release the engine's connections and handlers in a process that a task has forked."""
        lenders.clear()
        self.at_end.clear()
        draw_other_numbers(unless_seeded=True)
        self._runner.disown()
        output.disown()
        relay.disown()
        debugging.disown()
        for number, (handler, usual) in self._handlers.items():
            if signal.getsignal(number) == handler:  # otherwise the task has installed its own
                signal.signal(number, usual)
        atexit._clear()

    # -- the main thread -------------------------------------------------------------------

    def _run_main(self) -> None:
        poller = PeerPoller(self._bulk, self._main_waker)
        due_s = 0.0
        while not self._stop_reason:
            self._left_handlers.guard()
            now_s = time.monotonic()
            if now_s >= due_s:
                self._settle()
                due_s = min(
                    self._bulk.tick(now_s),
                    self._sharing.tick(now_s),
                    debugging.kept.tick(now_s),
                    self._freed.tick(now_s),
                )
                self._leftovers.settle()
            elif due_s - now_s > TIMERS_PERIOD_S:  # the last step may have set a timer
                due_s = now_s + TIMERS_PERIOD_S
            ready = poller.poll(due_s - now_s)
            if self._main_waker in ready:
                self._main_waker.drain()
            items = self._bulk.receive()
            if len(items) != 1 or not self._ran_at_once(*items[0]):
                self._take_in(items)
                self._run_between()
            elif not self._queue:  # otherwise more tasks came while it waited for one
                if self._results.hold_buffers:
                    self._settle()
                continue
            self._run_queue()
            self._flush_results()
        self._flush_results()

    def _ran_at_once(self, message: ToEngine, buffers: Sequence[Buffer]) -> bool:
        """Run a task that arrived alone, if nothing else is pending, and send its result.

        This makes a round trip shorter than the way through the queue. Return whether it ran.
        """
        if (
            type(message) is not RunTask
            or message.inputs
            or self._between
            or self._results
            or self._stop_reason
            or self._queue.open_count >= OPEN_COUNT_MAX
        ):
            return False
        function = self._function(message.digest)
        task = self._queue.start_at_once(message, function, buffers, self._bulk_controller_id)
        if task is None:
            return False
        number = self._started.add(task.session_id, task.number)
        finished, buffers = outcome = self._runner.run(task)
        self._freed.note_task()
        is_plain = not buffers and finished.status == "ok"
        if is_plain and self._bulk.has_room and not self._results:
            self._started.finish(number, finished, ())
            self._results.put_at_once(task.start, finished, self._bulk)
            self._check_others()
            self._clean_up()
            self._bulk.flush()
        else:
            self._end_task(task, number, outcome)
            self._check_others()
            del outcome, buffers
            self._clean_up()
            self._flush_results()
        return True

    def _run_queue(self) -> None:
        queue = self._queue
        while not self._stop_reason and queue.open_count < OPEN_COUNT_MAX:
            batch = queue.first()
            if batch is None:
                return
            if not self._batch_runner.accepts(batch):
                if self._results:
                    self._arm()
                task = queue.start_next()
                if task is not None:
                    self._run_task(task)
                    self._batch_runner.holds_single = True
            else:
                period_s = self._batch_runner.period_s(batch, queue)
                self._arm()  # a short task may be followed by a long one
                self._runner.monitor.begin(batch.function, batch.period_s)
                last = self._batch_runner.run(batch, min(period_s, self._leftovers.turn_s))
                self._runner.monitor.end_turn()
                if last is not None:
                    self._end_task(*last)
                    del last
                if not queue:
                    self._take_in(self._bulk.receive())
                    self._batch_runner.was_idle = not queue
            self._freed.note_task()
            self._clean_up()
            self._check_others()

    def _clean_up(self) -> None:
        """Free what a task has left, before its result ends its reservation."""
        if self._leftovers.look() and self._started.phase is Phase.WORKING:
            self._started.enter(Phase.LEAKING)
            self.stop(LEAKED)

    def _run_task(self, task: QueuedTask) -> None:
        number = self._started.add(task.session_id, task.number)
        self._end_task(task, number, self._runner.run(task))

    def _end_task(self, task: QueuedTask, number: int, outcome: Outcome) -> None:
        """Keep the outcome of a task.

        Parameters
        ----------
        number
            What `CrashLog.add` has returned for the task.
        """
        result, buffers = outcome if self._kept is None else self._kept.stored(task, outcome)
        if buffers:
            # Copy what `place` did not: the next task may change it before it is sent.
            buffers = [
                bytes(each)
                if isinstance(each, memoryview) and not is_left_alone(each)
                else each
                for each in self._sharing.place(buffers)
            ]
        if self._parent is not None:  # otherwise nobody would read it
            self._started.finish(number, result, buffers)
        self._results.add(task, result, buffers)

    def _check_others(self) -> None:
        """Do any other work that is due between two tasks."""
        stop_alarm()
        self._stop_if_asked()  # the next task would get no signal, and so no checkpoint
        if relay.has_news:  # the client is about to show the widgets of this task
            self._live.send_soon()
        if self._between:
            self._flush_results()  # first, because users may run anything in between
            self._run_between()
        if self._queue:
            if time.monotonic() - self._results.since_s >= flush_interval.PERIOD_S:
                self._take_in(self._bulk.receive())  # more tasks may put the report off
                if self._batch_runner.is_due(self._queue):
                    self._flush_results()
                self._freed.tick(time.monotonic() - BUSY_TRIM_DELAY_S)
            else:
                self._arm()

    def _arm(self) -> None:
        """Make the I/O thread send results that this thread holds for too long."""
        if (rescue_s := self._results.rescue_s) < self._rescue_s:
            self._rescue_s = rescue_s
            self._io_waker.wake()

    def call_in_main_thread(self, call: MainThreadCall[Any]) -> None:
        """Call a function in the main thread between two tasks; called from any thread."""
        self._between.append(partial(self._runner.run_call, call))
        self._main_waker.wake()

    def interrupt_call(self, call: MainThreadCall[Any]) -> None:
        """Prevent a call, or interrupt it if it has begun; called from any thread."""
        if not call.future.cancel() and call.future.running():
            self._interrupts.request(call.task.task_id, call.task.run)

    @property
    def engine_id(self) -> int:
        """See `system.lending.Lender`; -1 before the controller has answered."""
        welcome = self._bulk.welcome
        return -1 if welcome is None else welcome.engine_id

    @property
    def has_waiting_task(self) -> bool:
        """See `lending.Lender`."""
        is_main = threading.get_ident() == self._main_thread_id
        return is_main and self._runner.running is not None and not self._stop_reason

    def run_meanwhile(self, timeout_s: float) -> bool:
        """See `lending.Lender`."""
        give_up_s = time.monotonic() + timeout_s
        # Acknowledgements wake it, too. A task that came after it had left would be recalled.
        while not self._queue and (left_s := give_up_s - time.monotonic()) > 0:
            PeerPoller(self._bulk).poll(left_s)
            self._take_in(self._bulk.receive())
        task = self._queue.start_next()
        if task is None:
            return False
        with without_alarm(), self._runner.suspended():
            self._run_task(task)
            self._check_others()
            self._flush_results()
        return True

    def _take_in(self, items: Sequence[tuple[ToEngine, Sequence[Buffer]]]) -> None:
        batches: list[QueuedBatch] = []
        for message, buffers in items:
            match message:
                case RunTask():
                    function = self._function(message.digest)
                    batches.append(QueuedBatch.of_task(message, function, buffers))
                case RunBatch():
                    function = self._function(message.digest)
                    batches.append(QueuedBatch.of_batch(message, function, buffers))
                    if message.is_last:
                        self._batch_runner.was_idle = False
                case DefineFunction():
                    while self.before_first_task:
                        self.before_first_task.pop()()
                    self._functions.define(
                        message.digest, message.name, message.data, buffers, message.parts
                    )
                case KeepResults() if self._kept is not None:
                    self._kept.add(message)
                case TraceTasks():
                    self._runner.tracing.expect(message)
                case Welcome():
                    self._queue.extend(batches, self._bulk_controller_id)
                    batches = []
                    self._bulk_controller_id = message.controller_id
                case _:
                    pass  # greetings are handled by the link; other messages use `control`
        self._queue.extend(batches, self._bulk_controller_id)
        self._settle()

    def _settle(self) -> None:
        """Forget the results that the controller has acknowledged on `bulk`."""
        if self._results.settle(self._bulk):
            self._started.settle(self._queue.settled_count)

    def _function(self, digest: Digest) -> DefinedFunction | None:
        try:
            return self._functions.find(digest)
        except UnknownFunction:
            return None

    def _flush_results(self) -> None:
        if self._bulk.has_room:
            self._results.put_on(self._bulk)
        else:
            self._arm()  # the I/O thread sends them when there is room
        self._bulk.flush()

    def _run_between(self) -> None:
        while self._between:
            self._between.pop(0)()
            self._batch_runner.is_prepared = False

    def _clear(self, request_key: str) -> None:
        self._main.clear()
        self._report(NamespaceCleared(request_key))

    def _report(self, message: Message) -> None:
        """Send a message on `control`; called from any thread."""
        self._reports.append(message)
        self._io_waker.wake()

    def _on_terminate(self, number: int, frame: FrameType | None) -> None:
        """Stop, unless a task is running that may have sent this to its own children."""
        is_asked = self._parent is None or self._started.phase is Phase.LEAVING
        if is_asked or self._runner.running is None:
            self.stop(TERMINATED)

    def _stop_if_asked(self) -> None:
        """Obey the supervisor's SIGTERM even if a task has replaced the handler."""
        if self._started.phase is Phase.LEAVING and not self._stop_reason:
            self.stop(TERMINATED)

    def stop(self, reason: str, exit_code: int = 0) -> None:
        """See `Lender`."""
        self._stop_reason = self._stop_reason or reason
        self._exit_code = exit_code or self._exit_code
        self._main_waker.wake()
        self._io_waker.wake()

    # -- the I/O thread --------------------------------------------------------------------

    def _run_io(self) -> None:
        try:
            self._serve_control()
        except BaseException:  # a bug; nobody could stop this engine or its tasks any more
            logger.exception("! the I/O thread has failed")
            self.stop("its I/O thread has failed", EXIT_BROKEN)
            self._control.close()

    def _serve_control(self) -> None:
        watched = [] if self._parent is None else [self._parent]
        poller = PeerPoller(self._control, self._io_waker, *watched)
        while self._must_serve():
            timeout_s = self._control.tick(time.monotonic()) - time.monotonic()
            due_s = min(self._live.due_s, self._interrupts.due_s, self._monitor_s)
            due_s = min(due_s, self._rescue_s, self._orphaned_s + ORPHAN_GRACE_S)
            timeout_s = min(timeout_s, due_s - time.monotonic())
            ready = poller.poll(max(timeout_s, 0.0))
            if self._io_waker in ready:
                self._io_waker.drain()
            if self._parent in ready and self._orphaned_s == math.inf:
                self._orphaned_s = time.monotonic()
                self._control.put(Leaving(ORPHANED))
                poller = PeerPoller(self._control, self._io_waker)
            if time.monotonic() >= self._orphaned_s + ORPHAN_GRACE_S:
                self.stop(ORPHANED)
            for message, _ in self._control.receive():
                self._handle_order(message)
            self._interrupts.tick()
            if self._runner.monitor.is_resting or time.monotonic() >= self._monitor_s - EARLY_S:
                self._look_after_tasks()
            if self._results.settle(self._control):
                self._main_waker.wake()  # it may be waiting for room
            self._rescue_results()
            self._live.tick()
            while self._reports:
                self._control.put(self._reports.pop(0))
            self._control.flush()
        self._leave(poller)

    def _must_serve(self) -> bool:
        """Return whether the engine keeps running, or its last task is using its grace."""
        self._stop_if_asked()
        if self._stop_reason != TERMINATED or self._orphaned_s < math.inf:
            return not self._stop_reason
        if self._grace is None:
            limit_s = self._options.engine_grace_s if self._parent is None else math.inf
            self._grace = Grace(self._runner, self._on_terminate, limit_s)
            if self._grace.is_needed:  # so that queued tasks move before the engine is killed
                self._report(Leaving(TERMINATED))
        return self._grace.is_needed

    def _look_after_tasks(self) -> None:
        self._monitor_s = self._runner.monitor.tick() + time.monotonic()
        self._leftovers.make_room()
        if self._kept is not None:
            self._kept.files.mappings.expire()

    def _introduce(self, _: int) -> list[Item]:
        """Return what a new controller must know about this engine."""
        task_ids, runs, count = self._queue.begin(self._control.controller_id)
        count = -1 if self._parent is None else count
        returned: Item = (EngineReturned(task_ids, runs, count), ())
        changed: list[Item] = [(message, ()) for message in relay.unanswered()]
        return [returned, *self._results.unacknowledged("bulk"), *changed]

    def _handle_order(  # noqa: C901, PLR0912 - one arm for each order, and nothing else
        self, message: ToEngine
    ) -> None:
        match message:
            case DropTasks():
                self._give_back(message)
            case InterruptTask(""):
                signal.pthread_kill(self._main_thread_id, signal.SIGINT)
            case InterruptTask():
                self._interrupts.request(message.task_id, message.run, message.grace_s)
            case SendSignal():
                os.kill(os.getpid(), signal_number(message.signal))
                self._control.put(SignalSent(message.request_key, message.session_id))
            case WidgetsUsed() if relay.receive(message):
                self.call_in_main_thread(MainThreadCall(relay.handle))
            case ClearNamespace():
                self._between.append(partial(self._clear, message.request_key))
                self._main_waker.wake()
            case KeepResults() if self._kept is not None:
                self._kept.add(message)
            case TakeStacks():
                take = partial(take_stacks, message, self._report)
                threading.Thread(target=take, name="engine-stacks", daemon=True).start()
            case TellDebugger():
                if debugging.take(message):
                    signal.pthread_kill(self._main_thread_id, signal.SIGINT)
            case StopEngine():
                self._must_crash = message.restart
                self.stop(message.reason)  # first, or `_stop_if_asked` might give its reason
                self._started.enter(Phase.LEAVING)  # so that it is not replaced
            case Goodbye():
                logger.info("= the controller said goodbye: %s", message.reason)
            case Refused():
                self.stop(f"refused: {message.reason}", EXIT_REFUSED)
            case Welcome():
                logger.info("= engine %d", message.engine_id)
            case _:
                pass  # these messages use `bulk`

    def _give_back(self, message: DropTasks) -> None:
        dropped, kept = self._queue.revoke(message.task_ids, message.runs)
        if kept and self._control.has_room:
            # Or the controller might kill this engine to stop a task that has finished.
            self._results.put_on(self._control)
        self._control.put(TasksDropped(dropped, kept))

    def _rescue_results(self) -> None:
        """Send results that the main thread holds while it runs a long task."""
        self._rescue_s = math.inf  # first, so that `_arm` misses no change from here on
        now_s, rescue_s = time.monotonic(), self._results.rescue_s
        if now_s < rescue_s:
            self._rescue_s = min(self._rescue_s, rescue_s)
        elif self._results and self._control.has_room:  # or after the next acknowledgement
            self._results.since_s = now_s  # or the next result would be overdue at once
            self._results.put_on(self._control)

    def _say(self, message: DebuggerSaid) -> None:
        """Send the output of a task's debugger, after the task's own output."""
        live = output.take_live()
        if live is not None:
            self._report(live)
        self._report(message)

    def _leave(self, poller: PeerPoller) -> None:
        """Say goodbye, and make sure that the process ends."""
        logger.info("= ends: %s", self._stop_reason)
        is_out = self._main_is_done.wait(TASK_GRACE_S)
        for result in self._results.unacknowledged("bulk"):
            # On `control`, because the goodbye could overtake `bulk`.
            self._control.put(*result)
        self._results.put_on(self._control)
        if self._orphaned_s < math.inf or self._stop_reason == LEAKED:
            hand_over(self._results, self._control, poller, self._io_waker)
        count = -1 if self._parent is None else self._started.count
        self._control.put(Goodbye(self._stop_reason, count))
        self._control.flush()
        if not is_out or self._must_crash:
            give_up_s = time.monotonic() + TASK_GRACE_S
            while self._control.sender.kept_count and time.monotonic() < give_up_s:
                poller.poll(give_up_s - time.monotonic())
                self._control.receive()
            self._runner.monitor.kill_programs()
            logging.shutdown()
            if self._must_crash:
                os.kill(os.getpid(), signal.SIGKILL)
            os._exit(self._exit_code)
        with contextlib.suppress(ValueError):
            self._control.close(linger_s=0.5)
