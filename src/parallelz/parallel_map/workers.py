"""The engines that maps run on, from the connection to their end."""

from __future__ import annotations

import atexit
import math
import os
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from typing import TYPE_CHECKING, NamedTuple

from parallelz.client.client import Client
from parallelz.client.error_hooks import give_hints
from parallelz.client.initializers import add_step
from parallelz.client.results.task_group import CANCEL_GRACE_S, TaskRef, cancel_soon
from parallelz.client.view_pool.jobs import Jobs
from parallelz.client.views.balanced import LoadBalancedView
from parallelz.client.wire.connection import Connection
from parallelz.errors import ClientClosed, ClusterError, ParallelzError
from parallelz.pool.cluster_pool import finish_workers
from parallelz.pool.own_cluster import OwnCluster
from parallelz.serialize.by_value.inherited import Heritage
from parallelz.serialize.functions.definitions import builtin_task
from parallelz.serialize.functions.whole_script import with_script
from parallelz.serialize.modules import user_modules
from parallelz.serialize.payload import PLAIN
from parallelz.system.unsharing.files import OpenFiles

if TYPE_CHECKING:
    from parallelz.client.wire.outgoing.module_changes import ModuleChanges


class Workers(NamedTuple):
    """Where a map runs.

    Attributes
    ----------
    grace_s
        How long a cancelled task may go on before its engine is replaced.
    files
        Those of the program, if the engines are its forks.
    """

    view: LoadBalancedView
    grace_s: float = math.inf
    files: OpenFiles | None = None

    @property
    def connection(self) -> Connection:
        """That of the view."""
        return self.view._connection

    def check(self, f: Callable[..., object], sequences: Sequence[Iterable[object]]) -> None:
        """Warn if the engines' copies of the user's modules may change a map's results."""
        are_forks = self.connection.definitions.heritage is not None
        self.connection.linter.check_indirect_reads(
            f, sequences, is_seeded=self.view.seed is not None, are_forks=are_forks
        )

    def module_changes(
        self, f: Callable[..., object], sequences: Sequence[Iterable[object]]
    ) -> ModuleChanges | None:
        """Return what the program has changed in its modules; None if it has no modules."""
        if not user_modules.current().sources:
            return None
        from parallelz.client.wire.outgoing.module_changes import ModuleChanges

        return ModuleChanges(f, sequences, self.connection.linter)

    def function_for(self, f: Callable[..., object]) -> Callable[..., object]:
        """Return the function with the parts of the script that it may look up."""
        if self.view.cache:
            return f  # the cache adds those that its keys cover; see `CallKeys.shipped`
        sent: Callable[..., object] = with_script(f, self.connection.definitions.heritage)
        return sent

    def cancel(self, tasks: Iterable[TaskRef]) -> None:
        """Cancel tasks without waiting for their end."""
        with suppress(ClientClosed, ClusterError):
            cancel_soon(self.connection, tasks, self.grace_s)


@contextmanager
def serving(
    own: OwnCluster,
    started: ExitStack,
    heritage: Heritage | None = None,
    before_close: Callable[[Client], object] = lambda _: None,
) -> Iterator[Workers]:
    """Connect to a cluster that has started. Without an error, its workers flush at the end.

    This takes over `started`, and closes it in a thread, which Ctrl-C cannot interrupt.
    """
    ended = "the map or its `using` block has ended"
    client = started.enter_context(own.connected(ended, needs_all=False))
    started.callback(before_close, client)
    connection = client.connection
    connection.definitions.heritage = heritage
    connection.linter.is_for_one_call = True
    first_id = min(client.ids, default=0) if len(client.ids) == own.size else 0
    add_step(connection, builtin_task("name_worker"), (PLAIN, (first_id,), {}), [])
    jobs, pid = Jobs(connection, started.pop_all().close), os.getpid()

    def end() -> None:
        if os.getpid() == pid:
            jobs.terminate()
            jobs.join()

    atexit.register(end)  # it runs before the cluster's hook, which would wait for all tasks
    try:
        yield Workers(client.load_balanced_view(), CANCEL_GRACE_S)
        finish_workers(jobs, is_of_map=True)
        connection.pump.warn()
    except (ParallelzError, KeyboardInterrupt) as error:
        own.keep_logs_for(error)
        end()
        give_hints()  # the thread that has closed the client did not know of this error
        raise
    finally:
        atexit.unregister(end)
        end()
