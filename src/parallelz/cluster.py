"""A controller, its engines and a client as one object.

::

    with Cluster(n=4) as rc:
        rc[:].map_sync(f, items)

Each method that waits has two versions: `start_cluster_sync` blocks, and ``await
start_cluster()`` does the same in a thread. The cluster ends with this process, even if that is
killed, unless `shutdown_atexit` is False. Then `Cluster.from_file` can control it again. While
this process is running, it restarts a controller that was killed or has crashed.
"""

from __future__ import annotations

import atexit
import contextlib
import os
import signal
import sys
import weakref
from collections.abc import Callable, Coroutine, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager
from functools import partial
from pathlib import Path
from traceback import walk_stack
from types import TracebackType
from typing import Any, Concatenate, ParamSpec, Self, TypeVar

import msgspec

from parallelz import settings
from parallelz.client.client import Client
from parallelz.client.last_tasks import (
    CLUSTER_STOPPED,
    LastTasks,
    wait_for_copies,
    wait_for_history,
    warn_of_unfinished,
)
from parallelz.client.magics.activation import is_interactive
from parallelz.client.results.html_table import html_table
from parallelz.client.showing import earlier_clusters_text
from parallelz.client.suggestions import OF_CLUSTERS, explaining
from parallelz.client.wire.closing import exit_handler
from parallelz.client.wire.connection import Connection
from parallelz.compat.keywords import ipyparallel_keywords
from parallelz.core.demand import Demand
from parallelz.engine.options import EngineOptions
from parallelz.engine.preloading.choice import with_program_libraries
from parallelz.errors import ClusterError
from parallelz.launch import cluster_file
from parallelz.launch.cluster_file import ClusterFacts, ClusterRunning, LaunchedFacts, NoCluster
from parallelz.launch.config.files import read_configuration
from parallelz.launch.config.options import cluster_config, launcher_options_for
from parallelz.launch.engine_sets import EngineSets, check_request, default_count, with_room_for
from parallelz.launch.launcher import (
    EngineSet,
    Fork,
    LaunchedController,
    Launcher,
    Place,
    controller_launcher,
    engine_launcher,
    launcher_row,
)
from parallelz.launch.local.engines import LocalWatcher
from parallelz.options.option import changed
from parallelz.options.values import named, suggesting, to_count, to_flag, to_mapping, to_text
from parallelz.scaling import waiting
from parallelz.scaling.autoscaler import Autoscaler
from parallelz.scaling.job_replacement import JobReplacer
from parallelz.serialize.reducers.unsendable import never_sent
from parallelz.system import streams
from parallelz.system.calls import fill_standard_streams
from parallelz.system.lending import lenders

__all__ = ["Cluster", "ClusterRunning", "NoCluster"]


_started: dict[str, Cluster] = {}  # running clusters of this process, by `_socket_dir`
_SILENT_ENDS = (None, SystemExit)  # of a block; after others, Python shows a traceback

P = ParamSpec("P")
R = TypeVar("R")
C = TypeVar("C")


def awaited(
    method: Callable[Concatenate[C, P], R],
) -> Callable[Concatenate[C, P], Coroutine[object, object, R]]:
    """Return the awaitable version of a method ``name_sync``, which runs it in a thread."""

    async def twin(self: C, /, *args: P.args, **kwargs: P.kwargs) -> R:
        # Imported here because it is slow; a caller that awaits has it already.
        import asyncio

        try:
            return await asyncio.to_thread(method, self, *args, **kwargs)
        finally:
            exit_handler.remove_unused()  # that thread may have closed the last client

    twin.__name__ = method.__name__.removesuffix("_sync")
    twin.__qualname__ = method.__qualname__.removesuffix("_sync")
    twin.__doc__ = f"Do the same as `{method.__name__}`, and return a coroutine."
    return twin


# `make options` writes the options, here and among the arguments, from their declarations.
@explaining(OF_CLUSTERS)
@never_sent
class Cluster:
    """Starts, watches and stops one cluster.

    Parameters that are None use the configuration files of the profile (docs/configuration.md),
    or the defaults given here.

    If the controller dies, it is started again and a warning is logged. Engines keep their ids
    and names, and no task is lost. A controller that repeatedly dies at its start is given up.

    At the end of a ``with`` block, the cluster waits until the tasks of its clients have
    finished, and then stops. If the block ends with an exception, also after Ctrl-C, the
    cluster stops at once, and unfinished tasks end with it. The same applies to a script that
    ends without stopping its cluster, but a prompt or a notebook does not wait. `stop_cluster`
    never waits, and warns you if it ends unfinished tasks.

    Parameters
    ----------
    n
        How many engines to start (default: one per core, or what the launcher suggests; 1 with
        `n_max`).
    n_max
        Start more engines while tasks wait, up to this many, and end idle ones (default: the
        number of engines stays the same).
    idle_timeout
        Seconds without a task after which an engine beyond the first `n` ends, unless it has
        run a task for certain engines, and so may hold your variables (default: 60).
    engines
        Launcher that starts the engines: local, mpi, ssh, slurm, pbs, sge, lsf, htcondor, srun,
        kubernetes (default: processes on this host).
    controller
        Launcher that starts the controller: local, ssh, slurm, pbs, sge, lsf, htcondor,
        kubernetes (default: a process on this host).
    engine_timeout
        Seconds within which the controller and its engines must be ready (default: 60).
    controller_ip
        Also listen on this address, for engines and clients on other hosts; "*" means all
        addresses. Connections from other hosts are always encrypted (default: this host only,
        or all addresses if the engines' launcher needs it).
    controller_port
        Port for connections from other hosts (default: any free port).
    controller_location
        Address at which other hosts reach this one, if it cannot find that out itself (default:
        all addresses of its network interfaces).
    controller_reuse
        Use the keys, the address and the port in the existing connection files again, and keep
        the files when the controller stops, so that copies on other hosts stay valid (default:
        no).
    store
        Where to store the history: sqlite, memory, none, postgresql, or the URL of a PostgreSQL
        database. The URL must not contain a password: put that into PARALLELZ_DATABASE_URL or
        ~/.pgpass (default: sqlite).
    history_max_age_s
        Delete tasks from the history this many seconds after they ended (default: never).
    history_max_count
        Delete the oldest tasks from the history when it has more than this many (default: no
        limit).
    history_max_bytes
        Remove the oldest arguments and results from the history when it takes more room than
        this, such as 500MB or 2GiB. For no limit, set None in a configuration file (default:
        1GB, unless the history had a larger limit or none the last time).
    scheme
        How to choose the engine for a load-balanced task: leastload, lru, plainrandom, twobin,
        weighted, pure, or module:Class for a class of your own (default: leastload).
    hwm
        How many tasks an engine may hold at a time; 0 means any number (default: enough to keep
        it busy while more tasks are on their way).
    labels
        Words by which tasks can choose these engines (default: none).
    resources
        Amounts that each engine has and tasks can require, such as gpu=1,mem=16 (default:
        none).
    memory_limit
        Kill and replace an engine that uses more memory than this, such as 500MB or 2GiB
        (default: no limit).
    restart
        Replace engines that die, with a backoff (default: yes).
    startup_file
        Python file that each engine runs first, in its namespace; an engine ends if that fails.
        The path is one on the engine's host (default: none).
    startup_code
        Python code that each engine runs first, after the startup file (default: none).
    threads
        How many threads numpy and other numerical libraries use on each engine (default: the
        engine's share of the cores, unless OMP_NUM_THREADS or a similar variable is set).
    debug_memory
        How much data the variables of failed tasks may take on each engine while you can still
        debug these tasks; with 0 you cannot (default: 100MB).
    breakpoint_wait
        Seconds that a task which has stopped at a breakpoint waits for you to call rc.debug();
        then it goes on. With 0, tasks do not stop (default: 600).
    gpus_per_engine
        How many GPUs each engine gets, out of those that its job or host has; with 0.5, two
        engines share one (default: every engine sees all GPUs).
    data_memory
        How much shared memory the engines of a host may fill with large results and arguments,
        if the controller is on another host; the rest is spilled to disk (default: a quarter of
        the memory of the host or job).
    spill_dir
        Directory on a local disk of the engines' host for data beyond data_memory (default: the
        temporary directory).
    listen
        Open a port on the engines' host, at which other hosts fetch large data; without one,
        this data passes through the controller (default: yes).
    preload
        More modules to import once for all engines of a host, which saves time and memory;
        False turns all preloading off (default: numpy, scipy, pandas and similar libraries, if
        the program that starts the engines has imported them).
    profile, profile_dir
        Name of the IPython profile, or its directory. It is created if it does not exist.
    cluster_id
        Distinguishes clusters in one profile. "": the default cluster, which `Client()` finds;
        starting it twice is an error. None: the default cluster, or ``2``, ``3``, ... if that
        is running.
    launcher_options
        Options for the launcher of the engines. Its page in the documentation lists them.
        ``local`` has none.
    controller_launcher_options
        Options for the launcher of the controller, such as ``{"host": "login1"}`` for ``ssh``.
    shutdown_atexit
        Whether the cluster ends with this process, even if that is killed. If not, the
        controller is not restarted when it dies after the end of this process. To keep it
        restarted, use ``ipclusterz start --daemonize``.
    config
        Settings by section, such as ``{"Slurm": {"queue": "long"}}``. They override the
        configuration files.
    load_profile
        Whether to read the configuration files.

    Attributes
    ----------
    cluster_id
        The chosen id. "" before the start if it was None.
    profile_dir
        Absolute path of the profile directory.
    """

    @ipyparallel_keywords
    @suggesting
    def __init__(
        self,
        n: int | None = None,
        *,
        n_max: int | None = None,
        idle_timeout: float | None = None,
        engines: str | None = None,
        controller: str | None = None,
        engine_timeout: float | None = None,
        controller_ip: str | None = None,
        controller_port: int | None = None,
        controller_location: str | None = None,
        controller_reuse: bool | None = None,
        store: str | None = None,
        history_max_age_s: float | None = None,
        history_max_count: int | None = None,
        history_max_bytes: int | str | None = None,
        scheme: str | None = None,
        hwm: int | None = None,
        labels: Sequence[str] | str | None = None,
        resources: Mapping[str, float] | str | None = None,
        memory_limit: int | str | None = None,
        restart: bool | None = None,
        startup_file: str | os.PathLike[str] | None = None,
        startup_code: str | None = None,
        threads: int | None = None,
        debug_memory: int | str | None = None,
        breakpoint_wait: float | None = None,
        gpus_per_engine: float | None = None,
        data_memory: int | str | None = None,
        spill_dir: str | os.PathLike[str] | None = None,
        listen: bool | None = None,
        preload: Sequence[str] | str | bool | None = None,
        profile: str | None = None,
        profile_dir: str | os.PathLike[str] | None = None,
        cluster_id: str | None = None,
        launcher_options: Mapping[str, Any] | None = None,
        controller_launcher_options: Mapping[str, Any] | None = None,
        shutdown_atexit: bool = True,
        config: Mapping[str, Mapping[str, Any]] | None = None,
        load_profile: bool = True,
    ) -> None:
        arguments = locals()  # `cluster_config` selects the options
        settings.check_system()
        self.profile_dir = settings.profile_dir(profile, profile_dir)
        self.cluster_id = settings.to_cluster_id(named("cluster_id", to_text, cluster_id or ""))
        self._may_rename = cluster_id is None
        self.shutdown_atexit = named("shutdown_atexit", to_flag, shutdown_atexit or False)
        load_profile = named("load_profile", to_flag, load_profile or False)
        for name in ("config", "launcher_options", "controller_launcher_options"):
            named(name, to_mapping, arguments[name] or {})
        configured = read_configuration(
            self.profile_dir if load_profile else None, given=config or {}
        )
        self._config = cluster_config(configured, arguments)
        self.n = self._config.cluster.n
        self.engine_timeout = self._config.cluster.engine_timeout
        self._count_max = self._config.cluster.n_max
        self._scaling: Autoscaler | JobReplacer | None = None
        self._socket_dir = ""  # "": there is nothing to stop
        self._owner_pid = os.getpid()
        self._fork: Fork | None = None  # a `Pool` sets it
        self._controller: LaunchedController | None = None
        self._engine_sets = EngineSets(self._changing_facts)
        self._client: Client | None = None  # the client of the `with` block
        # The connections of the clients created here, even dropped ones, whose tasks continue.
        self._connections: list[Connection] = []

    @classmethod
    @ipyparallel_keywords
    def from_file(
        cls,
        file: str | os.PathLike[str] | None = None,
        *,
        profile: str | None = None,
        profile_dir: str | os.PathLike[str] | None = None,
        cluster_id: str = "",
        config: Mapping[str, Mapping[str, Any]] | None = None,
        load_profile: bool = True,
    ) -> Cluster:
        """Control a cluster that another process started. It does not end with this process.

        Parameters
        ----------
        file
            Its cluster file. None: the file for `profile` (or `profile_dir`) and `cluster_id`.
        config, load_profile
            The same as for `Cluster`, for engines that are added.

        Raises
        ------
        NoCluster
            If there is no such cluster, or it has ended.
        ClusterError
            If its processes are on another host.
        """
        directory = settings.profile_dir(profile, profile_dir)
        path = Path(file) if file else settings.cluster_file(directory, cluster_id)
        facts = cluster_file.read_running(path)
        cluster = cls(
            profile_dir=facts.profile_dir,
            cluster_id=facts.cluster_id,
            shutdown_atexit=False,
            config=config,
            load_profile=load_profile,
        )
        cluster._socket_dir = facts.socket_dir
        cluster._attach_others(facts)
        return cluster

    @property
    def controller(self) -> LaunchedController | None:
        """The launcher of the controller; None before the start and after the stop.

        With `from_file`, this is a new object after each restart of the controller.
        """
        controller = self._controller
        if controller is not None and controller.is_attached and controller.state == "after":
            self._attach_others()
        return self._controller

    @property
    def engine_sets(self) -> dict[str, EngineSet]:
        """The launchers of engines, by the ids of their sets."""
        return self._engine_sets.by_id()

    engines = engine_sets  # as in ipyparallel

    @property
    def engine_set(self) -> EngineSet:
        """The launcher of engines, if there is exactly one set.

        Raises
        ------
        ClusterError
            If there is no set or more than one.
        """
        sets = self.engine_sets
        if len(sets) != 1:
            known = ", ".join(sets) or "none"
            raise ClusterError(f"this needs exactly one set of engines; there is: {known}")
        return next(iter(sets.values()))

    def __repr__(self) -> str:
        parts = [f"cluster_id={self.cluster_id!r}", settings.profile_argument(self.profile_dir)]
        if (controller := self._shown_controller()) is not None:
            parts.append(f"controller=<{controller.state}>")
        if sets := self.engine_sets:
            parts.append(f"engine_sets={list(sets)}")
        return f"<Cluster({', '.join(parts)})>"

    def _repr_html_(self) -> str:
        """Return what notebooks show: the controller, the sets of engines, and their logs."""
        launched: dict[str, Launcher] = {}
        if (controller := self._shown_controller()) is not None:
            launched["controller"] = controller
        launched |= {f"engine set {set_id}": each for set_id, each in self.engine_sets.items()}
        rows = [launcher_row(part, each) for part, each in launched.items()]
        which = settings.profile_argument(self.profile_dir)
        if self.cluster_id:
            which += f", cluster_id={self.cluster_id!r}"
        return html_table("Cluster", which if rows else f"{which}: not running", rows)

    def _shown_controller(self) -> LaunchedController | None:
        """Return the controller, even if the cluster file cannot be read."""
        with contextlib.suppress(ClusterError):
            return self.controller
        return self._controller

    def to_dict(self) -> dict[str, object]:
        """Return the content of the cluster file, or {} if the cluster is not running."""
        facts = self._facts()
        return {} if facts is None else dict(msgspec.to_builtins(facts))

    @property
    def cluster_file(self) -> Path:
        """The file with which `from_file` controls this cluster."""
        return settings.cluster_file(self.profile_dir, self.cluster_id)

    @property
    def client_connection_file(self) -> Path:
        """The connection info for clients."""
        return settings.connection_file(self.profile_dir, self.cluster_id, "client")

    # -- starting --------------------------------------------------------------------------

    def start_cluster_sync(self, n: int | None = None) -> Self:
        """Start the controller and `n` engines, and wait until the controller is ready."""
        count = self._engine_count(n)
        config, most = self._config, max(count, self._count_max or 0)
        check_request(
            self._place(), most, config.engine, config.cluster.engines, config.engine_launcher
        )
        with self._stopped_on_failure():
            controller = self._launch_controller()
            if controller.makes_files:
                controller.wait_ready(self.engine_timeout)
            # Engines wait for the controller, so both can start at the same time.
            self.start_engines_sync(n)
            controller.wait_ready(self.engine_timeout)
            if self._count_max is not None:
                demand = Demand(count, most, config.cluster.idle_timeout)
                self._scaling = Autoscaler(
                    demand, self._engine_sets, self.connect_client_sync, self.start_engines_sync
                )
        return self

    def start_controller_sync(self) -> None:
        """Start the controller and wait until it is ready.

        Raises
        ------
        ClusterRunning
            If a cluster with this id is running in the profile.
        ClusterError
            If the controller ends or does not become ready. Then nothing is left running.
        """
        with self._stopped_on_failure():
            self._launch_controller().wait_ready(self.engine_timeout)

    def start_engines_sync(
        self,
        n: int | None = None,
        engine_set_id: str | None = None,
        *,
        labels: Sequence[str] | str | None = None,
        resources: Mapping[str, float] | str | None = None,
        memory_limit: int | str | None = None,
        restart: bool | None = None,
        startup_file: str | os.PathLike[str] | None = None,
        startup_code: str | None = None,
        threads: int | None = None,
        debug_memory: int | str | None = None,
        breakpoint_wait: float | None = None,
        gpus_per_engine: float | None = None,
        data_memory: int | str | None = None,
        spill_dir: str | os.PathLike[str] | None = None,
        listen: bool | None = None,
        preload: Sequence[str] | str | bool | None = None,
        engines: str | None = None,
        launcher_options: Mapping[str, Any] | None = None,
    ) -> str:
        """Start more engines without waiting until they are ready.

        Options that are None are the same as for the cluster. With another launcher
        (`engines`), `launcher_options` belong to that launcher, and its configuration is the
        default.

        Returns
        -------
        str
            The id of the new set of engines, for `stop_engines`.
        """
        options = changed(self._config.engine, locals())
        name = engines or self._config.cluster.engines
        if launcher_options is None and name == self._config.cluster.engines:
            launcher_options = self._config.engine_launcher
        else:
            launcher_options = launcher_options_for(
                self._config.sections, engine_launcher(name), launcher_options
            )
        if n is None and engines is not None:
            n = default_count(engines, launcher_options, options)
        options = with_room_for(self._count_max, name, options)
        options = with_program_libraries(options, self.engine_timeout)
        if self._controller is None:
            raise ClusterError("start the controller before its engines: start_cluster_sync()")
        place, count = self._place(), self._engine_count(n, options)
        set_id = self._engine_sets.launch(
            place,
            count,
            engine_set_id,
            options,
            launcher=name,
            launcher_options=launcher_options,
        )
        runs_in_jobs = engine_launcher(name).runs_in_jobs
        if runs_in_jobs and self._scaling is None and self._count_max is None:
            # With `n_max`, `Autoscaler` submits jobs for the tasks that wait.
            self._scaling = JobReplacer(self._engine_sets, place, self.connect_client_sync)
        return set_id

    def connect_client_sync(self, **options: Any) -> Client:  # noqa: ANN401
        """Return a new `Client` of this cluster, with these options. You must close it."""
        client = Client(cluster=self, **options)
        client.connection.why_no_engines = self._engine_sets.why_no_engines
        if self._controller is not None:
            connection = weakref.ref(client.connection)
            self._controller.on_stop(partial(waiting.report_loss, self._controller, connection))
        still_open = [each for each in self._connections if not each.is_closed]
        self._connections = [*still_open, client.connection]
        return client

    def start_and_connect_sync(self, n: int | None = None, *, activate: bool = False) -> Client:
        """Start the cluster, wait until all engines are ready, and return a client.

        With `activate`, ``%px`` uses this client, even if there is an earlier one.

        Raises
        ------
        ClusterError
            If a process ends instead. The message has the end of its log, and nothing is left
            running.
        """
        engine_count = self._engine_count(n)
        with self._stopped_on_failure():
            self.start_cluster_sync(engine_count)
            client = self.connect_client_sync()
            try:
                self.wait_for_engines_sync(client, engine_count)
            except BaseException:
                client.close()
                raise
        if activate:
            client.activate()
        return client

    def wait_for_engines_sync(self, client: Client, n: int) -> None:
        """Wait until `n` engines have joined.

        Raises
        ------
        ClusterError
            If the controller or a set of engines ends, or some engines cannot start, for
            example because their host is down. The other engines keep running.
        TimeoutError
            If this takes longer than `engine_timeout`.
        """
        waiting.wait_for_engines(
            client, n, self._engine_sets, self._controller, self.engine_timeout
        )

    # -- stopping and changing ---------------------------------------------------------------

    def stop_engines_sync(self, engine_set_id: str | None = None) -> None:
        """Stop one set of engines or all sets, and wait for their end.

        Raises
        ------
        ClusterError
            If some engines cannot be stopped, for example because a batch system does not
            cancel their jobs. All others are stopped.
        """
        self._attach_others()
        errors = self._engine_sets.stop(engine_set_id)
        waiting.wait_for_changes(self._client, self.engine_timeout)
        if errors:
            first = next(iter(errors.values()))
            raise ClusterError("\n".join(map(str, errors.values()))) from first

    def stop_controller_sync(self) -> None:
        """Stop the controller, and remove the files of the cluster."""
        self._stop_scaling()
        watcher = self._announce_stop() if self._socket_dir else None
        if self._controller is not None:
            self._controller.stop(self._config.cluster.stop_grace_s)
            self._controller = None
        if self._socket_dir:
            cluster_file.release(self.profile_dir, self.cluster_id, socket_dir=self._socket_dir)
            _started.pop(self._socket_dir, None)
            self._socket_dir = ""
        if watcher is not None and watcher.pid != os.getpid():
            LocalWatcher(self._place(), "watcher", {}).wait_for_exit(watcher)
        atexit.unregister(self._at_exit)

    def _announce_stop(self) -> LaunchedFacts | None:
        """Prevent restarts of the controller, and more engines.

        Return the process that would restart the controller.
        """
        watcher: LaunchedFacts | None = None
        # The cluster was stopped, or the disk is full; the file will be removed soon.
        with contextlib.suppress(ClusterError, OSError), self._changing_facts() as facts:
            watcher = facts.watcher
            facts.is_stopping = True
            self._attach_controller(facts)
        return watcher

    def stop_cluster_sync(self) -> None:
        """Stop all engines, then the controller, and remove the files of the cluster.

        This includes engines that other processes have added. Unfinished tasks end, and a
        warning says how many there are. Stopping again does nothing.

        Raises
        ------
        ClusterError
            If some engines cannot be stopped. Everything else is stopped, and you can try
            again.
        """
        # `from_file` may have returned another object for a cluster that this process started.
        same = {self, _started.get(self._socket_dir, self)}
        connections = [connection for each in same for connection in each._connections]
        for connection in connections:
            connection.pump.expected_end = "this cluster was stopped by stop_cluster()"
        try:
            wait_for_copies(connections)
            warn_of_unfinished(connections)
            wait_for_history(connections)
        finally:  # even if warnings are errors
            self._stop_cluster()

    def _stop_cluster(self) -> None:
        self._stop_scaling()
        if self._socket_dir:
            self._announce_stop()
        try:
            if self._socket_dir or self.engine_sets:
                self.stop_engines_sync()
        finally:
            self._connections = []
            self.stop_controller_sync()

    def _stop_scaling(self) -> None:
        if self._scaling is not None:
            self._scaling.stop()
            self._scaling = None

    def mark_watcher(self, log: Path) -> None:
        """Register this process as the watcher, which only restarts a dead controller.

        The watcher must end with the cluster, because `stop_cluster` waits for it.
        """
        with self._changing_facts() as facts:
            me = cluster_file.ProcessId.current()
            facts.watcher = LaunchedFacts("local", me.pid, me.started, str(log))

    def restart_engines_sync(self, engine_set_id: str | None = None) -> None:
        """Replace one set of engines or all sets by new engines, which get new ids."""
        self._attach_others()
        before = self._engine_sets.chosen(engine_set_id)
        self.stop_engines_sync(engine_set_id)
        self._engine_sets.launch_again(self._place(), before)

    def signal_engines_sync(self, signum: int, engine_set_id: str | None = None) -> None:
        """Send a signal to each engine of one set or of all sets."""
        self._attach_others()
        for engines in self._engine_sets.chosen(engine_set_id).values():
            engines.signal(signal.Signals(signum))

    # -- single engines ------------------------------------------------------------------------

    def stop_engine_sync(self, engine_id: int) -> None:
        """End one engine, even if it is running a task, and wait until it is gone.

        The running task ends with `EngineError` or is retried. Waiting tasks move elsewhere.

        Raises
        ------
        IndexError
            If there is no such engine.
        """
        with self.connect_client_sync() as client:
            client.shutdown([engine_id], block=True)
        waiting.wait_for_changes(self._client, self.engine_timeout)

    def restart_engine_sync(self, engine_id: int) -> int:
        """Replace one engine, wait until the new one has joined, and return its id.

        Raises
        ------
        IndexError
            If there is no such engine.
        EngineError
            If the engine cannot be replaced, for example because it is an MPI rank.
        TimeoutError
            If this takes longer than `engine_timeout`.
        """
        with self.connect_client_sync() as client:
            before = set(client.ids)
            client.shutdown([engine_id], restart=True, block=True)
            self.wait_for_engines_sync(client, len(before))
            new_id = max(set(client.ids) - before)
        waiting.wait_for_changes(self._client, self.engine_timeout, new_id)
        return new_id

    def signal_engine_sync(self, signum: int, engine_id: int) -> None:
        """Send a signal to one engine; see `Client.send_signal`.

        Raises
        ------
        IndexError
            If there is no such engine.
        """
        with self.connect_client_sync() as client:
            client.send_signal(signum, [engine_id])

    # -- the same, awaited ---------------------------------------------------------------------

    start_controller = awaited(start_controller_sync)
    start_engines = awaited(start_engines_sync)
    stop_engines = awaited(stop_engines_sync)
    stop_controller = awaited(stop_controller_sync)
    stop_cluster = awaited(stop_cluster_sync)
    restart_engines = awaited(restart_engines_sync)
    signal_engines = awaited(signal_engines_sync)
    start_cluster = awaited(start_cluster_sync)
    connect_client = awaited(connect_client_sync)  # type: ignore[arg-type]
    start_and_connect = awaited(start_and_connect_sync)
    wait_for_engines = awaited(wait_for_engines_sync)
    stop_engine = awaited(stop_engine_sync)
    restart_engine = awaited(restart_engine_sync)
    signal_engine = awaited(signal_engine_sync)

    def __enter__(self) -> Client:
        self._client = self.start_and_connect_sync()
        return self._client

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        try:
            if kind is None:
                self._last_tasks().wait()
            if kind in _SILENT_ENDS:
                warn_of_unfinished(self._connections)
        finally:
            self._end_block()

    __aenter__ = awaited(__enter__)

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        try:
            if kind is None:
                await self._last_tasks().wait_async()
            if kind in _SILENT_ENDS:
                warn_of_unfinished(self._connections)
        finally:
            await awaited(Cluster._end_block)(self)

    # -- inside --------------------------------------------------------------------------------

    def _end_block(self) -> None:
        with contextlib.ExitStack() as steps:  # in reverse order, even after Ctrl-C
            steps.callback(self._stop_cluster)
            client, self._client = self._client, None
            if client is not None:
                steps.callback(client.connection.close, CLUSTER_STOPPED, ends_cluster=True)
            wait_for_copies(self._connections)
            wait_for_history(self._connections)

    def _last_tasks(self) -> LastTasks:
        return LastTasks(self._connections, self._engine_sets.may_get_engines)

    def _launch_controller(self) -> LaunchedController:
        if self._controller is not None:
            raise ClusterRunning(f"{self!r} was started already")
        _refuse_in_imports()
        fill_standard_streams()
        launcher = controller_launcher(self._config.cluster.controller)
        self.profile_dir = settings.writable_profile_dir(self.profile_dir)
        self.cluster_id, self._socket_dir = cluster_file.establish_one(
            self.profile_dir,
            self.cluster_id,
            self._config.controller,
            may_rename=self._may_rename,
            writes_files=not launcher.makes_files,
        )
        # Python closes clients at exit in a hook that the first finalizer registers. The last
        # hook runs first, and ours needs open clients.
        weakref.finalize(self, bool).detach()
        atexit.register(self._at_exit)
        if self._may_rename and is_interactive():
            self._mention_earlier_clusters()
        _started[self._socket_dir] = self
        self._controller = launcher(
            self._place(),
            self._config.controller,
            launcher_options=self._config.controller_launcher,
            changing_facts=self._changing_facts,
        )
        with self._changing_facts() as facts:
            self._controller.start()
            facts.controller = self._controller.to_facts()
            facts.store = self._config.controller.history.store
            if not self.shutdown_atexit:
                facts.owner = None
        return self._controller

    def _mention_earlier_clusters(self) -> None:
        """Tell the user which clusters of this process still run, in case a cell ran twice."""
        running = {
            each.cluster_id: sum(one.n for one in each.engine_sets.values())
            for each in list(_started.values())
            if each.profile_dir == self.profile_dir
            and each._controller is not None
            and each._controller.state != "after"
        }
        if running:
            text = earlier_clusters_text(self.profile_dir, self.cluster_id, running)
            streams.write("stderr", text)

    def _place(self) -> Place:
        parent_pid = os.getpid() if self.shutdown_atexit else None
        return Place(
            self.profile_dir, self.cluster_id, parent_pid, self._socket_dir, self._fork
        )

    def _engine_count(self, n: int | None, options: EngineOptions | None = None) -> int:
        chosen = n if n is not None else self.n
        if chosen is None and self._count_max is not None:
            return 1
        if chosen is None:
            config = self._config
            return default_count(
                config.cluster.engines, config.engine_launcher, options or config.engine
            )
        return named("n", to_count, chosen)

    def _facts(self) -> ClusterFacts | None:
        """Return the facts of this cluster, but not those of a later one with the same id."""
        facts = cluster_file.read(settings.cluster_file(self.profile_dir, self.cluster_id))
        return facts if facts is not None and facts.socket_dir == self._socket_dir else None

    def _changing_facts(self) -> AbstractContextManager[ClusterFacts]:
        which = self.profile_dir, self.cluster_id
        return cluster_file.changing(*which, socket_dir=self._socket_dir)

    def _attach_controller(self, facts: ClusterFacts) -> None:
        known, launched = self._controller, facts.controller
        if launched is None:
            return
        if known is None or (known.is_attached and known.to_facts() != launched):
            launcher = controller_launcher(launched.launcher)
            self._controller = launcher.from_facts(launched, self._place())

    def _attach_others(self, facts: ClusterFacts | None = None) -> None:
        """Take up the processes that others have started, by default from the cluster file."""
        if (facts := facts or self._facts()) is not None:
            self._attach_controller(facts)
            self._engine_sets.attach(facts, self._place())

    @contextlib.contextmanager
    def _stopped_on_failure(self) -> Iterator[None]:
        was_running = bool(self._socket_dir)
        try:
            yield
        except BaseException:
            if not was_running:
                self.stop_cluster_sync()
            raise

    def _at_exit(self) -> None:
        if os.getpid() != self._owner_pid:
            return  # in a forked process
        if self.shutdown_atexit:
            try:
                # Only a script that ends without an exception waits for its tasks.
                if not is_interactive() and getattr(sys, "last_value", None) is None:
                    with contextlib.suppress(KeyboardInterrupt):  # it only ends the wait
                        self._last_tasks().wait()
            finally:
                self.stop_cluster_sync()
        elif self._controller is not None:
            self._controller.leave()


def _refuse_in_imports() -> None:
    """Raise RuntimeError if this is an engine that is importing a module of the user."""
    for frame, _ in walk_stack(sys._getframe()) if lenders else ():
        module = frame.f_globals.get("__name__") or "__main__"
        if frame.f_code.co_name == "<module>" and module != "__main__" and frame.f_back:
            raise RuntimeError(
                f"this engine imports your module {module!r}, which starts a cluster. Each"
                " engine would start another one. Start it in a function, or in the script"
                " that imports the module"
            )
