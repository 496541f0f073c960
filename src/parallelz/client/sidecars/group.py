"""Sidecars of a client: processes of dask or Ray that it has started beside engines.

`parallelz.sidecars` explains how they live and end.
"""

from __future__ import annotations

import contextlib
import os
import secrets
import socket
import threading
from collections.abc import Callable, Iterable, Sequence
from typing import Any

import cloudpickle

from parallelz.client import engines
from parallelz.client.results.async_result import AsyncResult
from parallelz.client.wire.connection import Connection
from parallelz.errors import ClusterError, ParallelzError
from parallelz.protocol.messages import EngineInfo, TaskOptions
from parallelz.serialize.functions.definitions import named_definition
from parallelz.serialize.payload import PLAIN
from parallelz.sidecars.nanny import OWNER, greet
from parallelz.sidecars.start import Answer, Order, address_towards, keep, versions_of
from parallelz.system.output.warn_user import warn_user
from parallelz.system.processes.forks import disowned_by_forks
from parallelz.transport.addresses import LOOPBACK, Listening
from parallelz.transport.sockets import host_id
from parallelz.warning_categories import ClusterWarning

END_TIMEOUT_S = 15.0

_open: set[Sidecars] = set()
"""Sidecars stay if the client is dropped: ``Client().become_dask()`` is a common idiom."""


class Sidecars:
    """The processes of dask or Ray that a client has started beside its engines.

    These sidecars exit together: on request, or with this process.

    Parameters
    ----------
    library
        The name of the library, for messages.
    packages
        The packages that must have the same version here and on the engines.
    """

    def __init__(self, connection: Connection, library: str, packages: Iterable[str]) -> None:
        self.library = library
        self.versions = versions_of(packages)
        self._secret = secrets.token_hex(32).encode()
        self.head: tuple[str, int] | None = None
        self.at_end: list[Callable[[], object]] = []  # to leave them, or when they are gone
        self._connection = connection
        self._link: socket.socket | None = None
        self._watcher = threading.Thread(
            target=self._watch, name="parallelz-sidecars", daemon=True
        )
        self._late: list[AsyncResult] = []  # sidecars of engines that are busy
        self._kept_fd = -1  # a pipe that breaks with this process, for a sidecar on this host
        disowned_by_forks(self)

    def lead(self, module: str, options: object, chosen: Sequence[EngineInfo]) -> str:
        """Start the first process of dask or Ray, which the others join; return its address.

        If all `chosen` engines are busy, this waits for one.
        """
        if not self.free(chosen):
            warn_user(
                f"{self.library} starts when an engine has ended its present task, because all"
                " that can start it are busy",
                ClusterWarning,
            )
        (answer,) = self._answers([self._submit(module, options, chosen)])
        assert answer.head is not None
        self.head = answer.head
        try:
            self._link = greet(answer.head, self._secret, OWNER)
        except OSError as error:
            raise ClusterError(
                f"this computer cannot reach {answer.host} at {answer.head[0]}, where"
                f" {self.library} was started ({error}). Run your program on a host in the"
                " network of the engines"
            ) from error
        self._watcher.start()
        self._connection.at_close.append(self.close)
        _open.add(self)
        return answer.address

    def start(self, module: str, wanted: Sequence[tuple[object, Sequence[EngineInfo]]]) -> None:
        """Start further processes of dask or Ray, such as workers, beside the engines.

        `wanted` has a pair for each process: its options, and the engines beside which it may
        run. This does not wait for all busy engines; their processes start later.
        """
        if not wanted:
            return
        free = self.free([engine for _, group in wanted for engine in group])
        results = [(self._submit(module, *each), each[1]) for each in wanted]
        now = [result for result, group in results if any(each in free for each in group)]
        self._late = [result for result, _ in results if result not in now]
        self._answers(now or self._late[:1])
        if self.late_count:
            warn_user(
                f"{self.late_count} of {len(results)} engines are busy; {self.library} starts"
                " beside them when their present tasks have ended",
                ClusterWarning,
            )

    def start_here(self, module: str, options: object, chosen: Sequence[EngineInfo]) -> None:
        """Start a process of dask or Ray on the client's host, which has no engine.

        Ray needs this, because a program can use a Ray cluster only through a node on its own
        host. Raise ClusterError if the `chosen` engines cannot connect to this host.
        """
        assert self._link is not None
        ip = self._link.getsockname()[0]
        with socket.create_server((ip, 0)) as probe:
            if not self._call("can_reach", (probe.getsockname()[:2],), chosen).get_or_cancel():
                raise ClusterError(
                    f"{self.library} needs connections from the engines to this computer, but"
                    f" they cannot reach {ip}. Run your program on a host in their network"
                )
        alive_fd, self._kept_fd = os.pipe()
        order = Order(module, cloudpickle.dumps(options), self._secret, self.head)
        answer = keep(order._replace(alive_fd=alive_fd), has_log=False)
        os.close(alive_fd)
        if answer.error:
            raise ClusterError(f"{self.library} could not start on this host: {answer.error}")

    @property
    def late_count(self) -> int:
        """How many processes of dask or Ray still wait, because their engines are busy."""
        return sum(not result.ready() for result in self._late)

    def free(self, chosen: Sequence[EngineInfo]) -> list[EngineInfo]:
        """Return those of the `chosen` engines that have no running or queued task.

        A sidecar is started by a task, so only these engines can start one at once.
        """
        ids = [each.engine_id for each in chosen]
        queues: Any = engines.queue_status(self._connection, ids, verbose=False)
        busy = {n for n in ids if n in queues and (queues[n]["queue"] or queues[n]["tasks"])}
        return [each for each in chosen if each.engine_id not in busy]

    def reachable(self, chosen: Sequence[EngineInfo]) -> Sequence[EngineInfo]:
        """Return the engines beside which the first process of dask or Ray should run.

        Prefer those on other hosts than the controller's, because their connections show at
        which address other hosts can reach them.
        """
        here = self._connection.info.host_id
        return [each for each in chosen if each.peer.host_id != here] or chosen

    def _submit(
        self, module: str, options: object, chosen: Sequence[EngineInfo]
    ) -> AsyncResult:
        order = Order(module, cloudpickle.dumps(options), self._secret, self.head)
        return self._call("start_beside", (order, self.versions, self._towards()), chosen)

    def _call(
        self, name: str, args: tuple[object, ...], chosen: Sequence[EngineInfo]
    ) -> AsyncResult:
        """Call the function `name` of `parallelz.sidecars.start` on one of these engines.

        The task is marked as private, because its arguments contain secrets, and other people
        may read the history.
        """
        submission = self._connection.submit_task(
            named_definition("parallelz.sidecars.start", name),
            (PLAIN, args, {}),
            TaskOptions(
                engine_ids=[each.engine_id for each in chosen],
                label=self.library,
                is_private=True,
            ),
        )
        return AsyncResult(self._connection, submission, is_single=True)

    def _towards(self) -> str:
        """Return this host's address on the route to the controller.

        Processes of dask or Ray on the controller's host use it to find out how others reach
        them. Return "" if the client and all engines are on one host.
        """
        engines_now = self._connection.ledger.engines.values()
        if {host_id(), *(each.peer.host_id for each in engines_now)} == {host_id()}:
            return ""
        for url in self._connection.info.tcp_urls:
            if found := address_towards(Listening.of(url).ip):
                return found
        return LOOPBACK

    def _answers(self, results: Sequence[AsyncResult]) -> list[Answer]:
        """Wait until processes of dask or Ray have started; raise ClusterError if one fails."""
        answers: list[Answer] = [result.get_or_cancel() for result in results]
        if unfit := [answer for answer in answers if answer.versions]:
            raise ClusterError(self._advice(unfit))
        for answer in answers:
            if answer.error:
                raise ClusterError(
                    f"{self.library} could not start on {answer.host}: {answer.error}"
                )
        return answers

    def _advice(self, unfit: Sequence[Answer]) -> str:
        hosts = ", ".join(sorted({answer.host for answer in unfit}))
        python, there = unfit[0].python, unfit[0].versions
        if "python" in there:
            return (
                f"{self.library} needs the same Python everywhere, but this is"
                f" {self.versions['python']}, and the engines on {hosts} have {there['python']}"
            )
        wanted = " ".join(f"{name}=={self.versions[name]}" for name in there)
        found = ", ".join(f"{n} {v}" if v else f"no {n}" for n, v in there.items())
        return (
            f"{self.library} needs the same version everywhere, but the engines on {hosts} have"
            f" {found}. Install there what is installed here: {python} -m pip install {wanted}"
        )

    @property
    def are_alive(self) -> bool:
        """Whether the first process of dask or Ray, which the others need, is still running."""
        return self._watcher.is_alive()

    def _watch(self) -> None:
        """Wait until the first process of dask or Ray has exited, then run `at_end`."""
        assert self._link is not None
        with contextlib.suppress(OSError):
            self._link.recv(1)
        self._leave()

    def _leave(self) -> None:
        while self.at_end:
            self.at_end.pop()()

    def close(self) -> None:
        """Stop all these processes of dask or Ray, and wait. A second call does nothing."""
        for result in self._late:
            with contextlib.suppress(ParallelzError, RuntimeError):  # it has ended
                result.abort()
        self._leave()
        if self._link is not None:
            with contextlib.suppress(OSError):
                self._link.shutdown(socket.SHUT_WR)
            self._watcher.join(END_TIMEOUT_S)
        self._disconnect()

    def disown(self) -> None:
        """In a forked child, forget the processes of dask or Ray, without stopping them.

        They belong to the parent, and exit when its connections to them close. The child closes
        its copies of those, which would otherwise keep the processes running.
        """
        self.at_end.clear()
        self._late.clear()
        self._disconnect()

    def _disconnect(self) -> None:
        """Close this process's socket and pipe to the processes of dask or Ray.

        Nothing is sent or shut down, so a forked child can drop its copies while the parent
        goes on using those processes.
        """
        if self._link is not None:
            self._link.close()
            self._link = None
        if self._kept_fd >= 0:
            os.close(self._kept_fd)
            self._kept_fd = -1
        _open.discard(self)


def chosen_engines(connection: Connection, targets: engines.Targets) -> list[EngineInfo]:
    """Return the details, such as the host, of the engines that `targets` selects."""
    ids = engines.resolve_to_list(connection, targets)
    return [connection.ledger.engines[engine_id] for engine_id in ids]
