"""The process that keeps a cluster for a program on another host.

It has the same `LocalControl` that `Cluster` would have here, so it replaces jobs and the
controller. It outlives logins, whose agents pass requests to its private socket.
"""

from __future__ import annotations

import contextlib
import logging
import os
import queue
import shutil
import signal
import sys
import threading
import time
from collections import deque
from concurrent.futures import Future
from multiprocessing import connection
from pathlib import Path
from typing import Any

import msgspec

from parallelz import settings
from parallelz.client.client import Client
from parallelz.cluster.local import LocalControl
from parallelz.cluster.orders import Launched, Order, Progress, Request, State
from parallelz.cluster.scaling.abandonment import wait_until_abandoned
from parallelz.cluster.standby import dismiss, start_standby
from parallelz.cluster.watcher_access import ADDRESS_FILE, running_facts, store_order
from parallelz.launch import cluster_file
from parallelz.launch.config.files import read_configuration
from parallelz.launch.config.options import cluster_config
from parallelz.system.output.log_tee import LOG_LINES_SHOWN
from parallelz.system.output.streams import redirect
from parallelz.transport.login.calls import Reply, encode
from parallelz.transport.login.multiplexer import in_thread
from parallelz.transport.login.script import remember

logger = logging.getLogger("parallelz.cluster.watcher")

ANSWER_PERIOD_S = 1.0  # how often the caller of a slow method gets warnings
END_CHECK_PERIOD_S = 0.2
UNCLAIMED_S = 120.0  # how long to wait for a caller while there is no cluster
KEPT_COUNT_MAX = 1000  # of replies
_STARTS = ("start_cluster", "start_controller")
_QUESTIONS = (
    "engine_count",
    "engine_outlook",
    "may_get_engines",
    "to_dict",
    "wait_for_engines",
)


class _Warnings(logging.Handler):
    """Collects the warnings logged on the cluster's host, for the user's program."""

    def __init__(self) -> None:
        super().__init__(logging.WARNING)
        self._texts: deque[str] = deque(maxlen=LOG_LINES_SHOWN)

    def emit(self, record: logging.LogRecord) -> None:
        self._texts.append(record.getMessage().encode(errors="replace").decode())

    def take(self) -> list[str]:
        with self.lock or contextlib.nullcontext():
            return [self._texts.popleft() for _ in range(len(self._texts))]


class Watcher:
    """Runs a cluster for a program on another host, and answers that program's requests.

    It listens at `address` until the cluster has ended. The main thread makes all changes, one
    after another. Requests that only read do not wait for it.
    """

    def __init__(self, order: Order, address: str) -> None:
        self._order, self._address = order, address
        self._warnings = _Warnings()
        logging.getLogger().addHandler(self._warnings)
        self._changes: queue.SimpleQueue[tuple[Request, Future[Reply]]] = queue.SimpleQueue()
        self._replies: dict[str, Future[Reply]] = {}
        self._lock = threading.Lock()
        self._unclaimed: set[str] = set()  # requests whose replies were not sent yet
        self._asked_s = time.monotonic()
        self._has_begun = order.attaches
        self._is_abandoned = False
        self._control = self._new_control(dict(order.arguments))
        self._standby = contextlib.ExitStack()
        self._listener = connection.Listener(address, backlog=16)
        if order.takes_over:
            self._take_over()
        elif order.attaches:
            facts = running_facts(order)
            self._control.attach(facts)
            if facts.state_of(facts.watcher) == "ended" and not facts.is_stopping:
                logger.warning(
                    "the watcher of this cluster was killed. Tasks go on, but nothing replaces"
                    " its jobs or its controller, and it does not stop by itself"
                )
            self._publish_address()

    def run(self) -> None:
        """Serve requests until the cluster ends or is abandoned, and then stop its processes.

        A watcher that has only attached to the cluster of another process leaves that cluster
        running.
        """
        in_thread(self._accept)
        try:
            while self._is_needed():
                with contextlib.suppress(queue.Empty):
                    self._perform(*self._changes.get(timeout=END_CHECK_PERIOD_S))
        finally:
            signal.signal(signal.SIGTERM, signal.SIG_IGN)
            # The socket stays open meanwhile, or a visit would start a successor.
            with self._standby, self._listener:
                if self._order.takes_over or not self._order.attaches:
                    self._control.stop_cluster()

    def _new_control(self, arguments: dict[str, Any]) -> LocalControl:
        directory = settings.profile_dir(arguments["profile"], arguments["profile_dir"])
        configured = read_configuration(
            directory if arguments["load_profile"] else None, given=arguments["config"] or {}
        )
        if arguments["host"]:
            # Paths in both are relative to the directory in which the login began. Some sites
            # hide it from jobs.
            setup = arguments["setup"]
            arguments["python"] = arguments["python"] and sys.executable
            arguments["setup"] = setup and f"cd 2>/dev/null || :\n{setup}"
        config = cluster_config(configured, arguments)
        control = LocalControl(
            config, directory, arguments["cluster_id"], self._connect, at_exit=lambda: None
        )
        control.shutdown_atexit = False
        return control

    def _connect(self) -> Client:
        control = self._control
        client = Client(profile_dir=control.profile_dir, cluster_id=control.cluster_id)
        control.add_client(client)
        return client

    def _is_needed(self) -> bool:
        if self._control.is_running():
            return not self._is_abandoned
        is_awaited = bool(self._unclaimed) or not self._has_begun
        return is_awaited and time.monotonic() < self._asked_s + UNCLAIMED_S

    # -- requests ------------------------------------------------------------------------------

    def _accept(self) -> None:
        with contextlib.suppress(OSError):  # it was closed
            while True:
                in_thread(self._answer, self._listener.accept())

    def _answer(self, caller: connection.Connection) -> None:
        with caller, contextlib.suppress(EOFError, OSError):
            request = msgspec.msgpack.decode(caller.recv_bytes(), type=Request)
            reply = None
            with contextlib.suppress(TimeoutError):
                reply = self._future_of(request).result(ANSWER_PERIOD_S)
            caller.send_bytes(encode(Progress(self._state(), self._warnings.take(), reply)))
            if reply is not None:
                self._unclaimed.discard(request.id)

    def _future_of(self, request: Request) -> Future[Reply]:
        with self._lock:
            self._asked_s = time.monotonic()
            if request.id not in self._replies:
                if len(self._replies) >= KEPT_COUNT_MAX:
                    del self._replies[next(iter(self._replies))]
                future = self._replies[request.id] = Future()
                if request.method == "stop_cluster":
                    self._unclaimed.clear()  # those were interrupted
                self._unclaimed.add(request.id)
                if request.method in _QUESTIONS:
                    in_thread(self._perform, request, future)
                else:
                    self._changes.put((request, future))
            return self._replies[request.id]

    def _perform(self, request: Request, future: Future[Reply]) -> None:
        try:
            future.set_result(Reply(self._call(request.method, *request.arguments)))
        except Exception as error:  # noqa: BLE001 - the caller raises it
            future.set_result(Reply.of_error(error))

    def _call(self, method: str, *arguments: Any) -> object:  # noqa: ANN401
        control = self._control
        if method == "wait_for_engines":
            n, timeout_s = arguments
            if timeout_s is None:
                timeout_s = control.config.sections.get("Cluster", {}).get("engine_timeout")
            with self._connect() as client:
                control.wait_for_engines(
                    client, n, timeout_s, counts_queue=timeout_s is not None
                )
            return None
        self._has_begun |= method not in _QUESTIONS
        if method not in _STARTS or control.socket_dir:
            return getattr(control, method)(*arguments)
        try:
            getattr(control, method)(*arguments)
            self._settle(control.engine_count(*arguments) if arguments else None)
        except Exception:
            control.stop_cluster()
            raise
        return None

    def _state(self) -> State:
        control = self._control
        controller = control.shown_controller()
        return State(
            control.socket_dir,
            str(control.profile_dir),
            control.cluster_id,
            control.engine_timeout,
            None if controller is None else Launched.of(controller),
            {key: Launched.of(each) for key, each in control.engine_sets().items()},
        )

    # -- after the start -----------------------------------------------------------------------

    def _settle(self, first_count: int | None) -> None:
        """Begin to supervise the cluster that this process has just started.

        `first_count` is the number of engines at the start, which a successor needs.
        """
        control = self._control
        self._watch(log_flags=os.O_TRUNC)
        arguments = {**self._order.arguments, "cluster_id": control.cluster_id}
        store_order(arguments, control.socket_dir, first_count)
        try:
            remember(self._order.arguments["setup"] or "")
        except OSError as error:
            logger.warning("later logins need python= and setup= again: %s", error)

    def _take_over(self) -> None:
        """Take over the supervision of a running cluster, whose previous supervisor is gone.

        That was the program that started the cluster, or a process like this one that was
        killed.
        """
        facts = running_facts(self._order)
        with contextlib.suppress(OSError):
            stale = Path(os.fsdecode(Path(facts.socket_dir, ADDRESS_FILE).read_bytes()))
            stale.unlink()
            stale.parent.rmdir()
        self._control.take_over(facts, self._order.first_count)
        self._watch()
        if facts.watcher is not None:
            logger.warning("the watcher of this cluster was killed; another one has taken over")

    def _watch(self, log_flags: int = 0) -> None:
        control = self._control
        log = settings.log_file(control.profile_dir, control.cluster_id, "watcher")
        redirect(1, 2, path=log, flags=os.O_WRONLY | os.O_CREAT | os.O_APPEND | log_flags)
        control.mark_watcher(log)
        self._publish_address()
        self._standby.callback(dismiss, start_standby(control.socket_dir))
        if self._order.arguments["host"]:
            in_thread(self._notice_abandonment)

    def _publish_address(self) -> None:
        Path(self._control.socket_dir, ADDRESS_FILE).write_bytes(os.fsencode(self._address))

    def _notice_abandonment(self) -> None:
        control = self._control
        timeout_s = control.config.cluster.abandon_timeout
        wait_until_abandoned(
            timeout_s,
            self._connect,
            lambda: [each.session_id for each in control.connections],
            control.may_get_engines,
        )
        logger.warning("The cluster stops after %g s without a task or a client", timeout_s)
        self._is_abandoned = True


def main() -> None:
    """Run a watcher: read its `Order` from stdin, and serve requests for that cluster.

    First write the address of its socket to stdout, or the error if it cannot start.
    """
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    logging.basicConfig(format="%(asctime)s %(process)d %(message)s")
    logging.captureWarnings(capture=True)
    logging.getLogger("parallelz.cluster.scaling").setLevel(
        logging.INFO
    )  # why engines come and go
    order = msgspec.msgpack.decode(sys.stdin.buffer.read(), type=Order)
    directory = Path(cluster_file.unused_socket_dir())
    directory.mkdir(mode=0o700)
    try:
        with os.fdopen(os.dup(1), "wb") as answer:
            redirect(1, 2, flags=os.O_WRONLY)  # a configuration file may print
            address = str(directory / "watcher.sock")
            try:
                watcher = Watcher(order, address)
            except Exception as error:  # noqa: BLE001 - the caller raises it
                answer.write(encode(Reply.of_error(error)))
                return
            answer.write(encode(Reply(address)))
        with contextlib.suppress(KeyboardInterrupt):
            watcher.run()
    finally:
        shutil.rmtree(directory, ignore_errors=True)


if __name__ == "__main__":
    main()
