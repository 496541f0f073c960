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

import contextlib
import os
import sys
from collections.abc import Callable, Coroutine, Iterator, Mapping, Sequence
from pathlib import Path
from types import TracebackType
from typing import TYPE_CHECKING, Any, Concatenate, Self, cast

from parallelz import settings
from parallelz.client.suggestions import OF_CLUSTERS, explaining
from parallelz.cluster.local import LocalControl
from parallelz.cluster.scaling import waiting
from parallelz.compat.keywords import ipyparallel_keywords
from parallelz.errors import ClusterError
from parallelz.ipython_shell import is_interactive
from parallelz.launch import cluster_file
from parallelz.launch.config.files import read_configuration
from parallelz.launch.config.old_profile import ignored_launchers
from parallelz.launch.config.options import advice_on_keyword, cluster_config
from parallelz.launch.config.sections import keywords
from parallelz.launch.launcher import (
    EngineSet,
    LaunchedController,
    Launcher,
    launcher_row,
)
from parallelz.options.values import (
    named,
    suggesting_with,
    to_flag,
    to_mapping,
    to_text,
)
from parallelz.serialize.reducers.unsendable import never_sent
from parallelz.system.output.warn_user import warn_user
from parallelz.warning_categories import ClusterWarning

if TYPE_CHECKING:
    from parallelz.client.client import Client
    from parallelz.client.last_tasks import LastTasks


_SILENT_ENDS = (None, SystemExit)  # of a block; after others, Python shows a traceback


def awaited[C, **P, R](
    method: Callable[Concatenate[C, P], R],
) -> Callable[Concatenate[C, P], Coroutine[object, object, R]]:
    """Return the awaitable version of a method ``name_sync``, which runs it in a thread."""

    async def twin(self: C, /, *args: P.args, **kwargs: P.kwargs) -> R:
        # Imported here because it is slow; a caller that awaits has it already.
        import asyncio

        from parallelz.client.wire.closing import exit_handler

        try:
            return await asyncio.to_thread(method, self, *args, **kwargs)
        finally:
            exit_handler.remove_unused()  # that thread may have closed the last client

    twin.__name__ = method.__name__.removesuffix("_sync")
    twin.__qualname__ = method.__qualname__.removesuffix("_sync")
    twin.__doc__ = f"Do the same as `{method.__name__}`, and return a coroutine."
    return twin


class _OfControl[R]:
    """A descriptor that forwards an attribute of `Cluster` to the cluster's control object."""

    def __set_name__(self, owner: type, name: str) -> None:
        self._name = name

    def __get__(self, cluster: Cluster | None, owner: type | None = None) -> R:
        return cast("R", self if cluster is None else getattr(cluster._control, self._name))

    def __set__(self, cluster: Cluster, value: R) -> None:
        setattr(cluster._control, self._name, value)


# `make options` writes the options, here and among the arguments, from their declarations.
@explaining(OF_CLUSTERS)
@never_sent
class Cluster:
    """A controller and its engines, which this object starts, watches and stops.

    >>> import parallelz
    >>> with parallelz.Cluster(n=2) as rc:  # rc is a Client of the running cluster
    ...     rc.load_balanced_view().map_sync(abs, [-1, -2, -3])
    [1, 2, 3]

    An engine is a Python process that runs your functions. The controller queues the calls and
    hands them to the engines. Creating a `Cluster` starts nothing yet: use a ``with`` block in
    a script, and `start_and_connect_sync` in a notebook.

    At the end of a ``with`` block or of a script, the cluster waits until the tasks of its
    clients have finished, and then stops. If the block or script ends with an exception, also
    after Ctrl-C, the cluster stops at once, and unfinished tasks end with it. That also happens
    when you leave a prompt or shut down a notebook. To stop the cluster yourself, call
    `stop_cluster_sync`. It never waits for tasks, and warns you if it ends unfinished ones.

    If the controller dies, it is started again and a warning is logged. Engines keep their ids
    and variables, and no task is lost. If the controller keeps dying at its start, it is not
    started again.

    A parameter that is None takes its value from the configuration files of the profile
    (docs/configuration.md), or else has the default given below.

    Guide: docs/views.md#connecting

    Parameters
    ----------
    n
        Start this many engines; it may be 0 with `n_max` (default: one per core, or what the
        launcher suggests; 1 with `n_max`).
    n_max
        Start more engines while tasks wait, up to this many, and end idle ones (default: the
        number of engines stays the same).
    idle_timeout
        End an engine beyond the first `n` after this many seconds without a task, unless it has
        run a task for certain engines, and so may hold your variables (default: 60).
    abandon_timeout
        Stop a cluster that was started with `host` after this many seconds without a task or a
        client (default: 3600).
    engines
        Start the engines with this launcher: local, mpi, ssh, slurm, pbs, sge, lsf, htcondor,
        srun, kubernetes (default: processes on this host).
    controller
        Start the controller with this launcher: local, ssh, slurm, pbs, sge, lsf, htcondor,
        kubernetes (default: a process on this host).
    engine_timeout
        The controller and its engines must be ready within this many seconds (default: 60).
    controller_ip
        Also listen on this address, for engines and clients on other hosts; "*" means all
        addresses. Connections from other hosts are always encrypted (default: this host only,
        or all addresses if the engines' launcher needs it).
    controller_port
        Listen on this port for connections from other hosts (default: any free port).
    controller_location
        Tell other hosts to reach this one at this address; set it if they cannot connect
        otherwise (default: all addresses of its network interfaces).
    controller_reuse
        Use the keys, the address and the port in the existing connection files again, and keep
        the files when the controller stops, so that copies on other hosts stay valid (default:
        False).
    store
        Keep the history in this store: sqlite, memory, none, postgresql, or the URL of a
        PostgreSQL database. The URL must not contain a password: put that into
        PARALLELZ_DATABASE_URL or ~/.pgpass (default: sqlite).
    history_max_age_s
        Delete tasks from the history this many seconds after they ended (default: never).
    history_max_count
        Delete the oldest tasks from the history when it has more than this many (default: no
        limit).
    history_max_bytes
        Remove the oldest arguments and results from the history when it takes more room than
        this, such as 500MB or 2GiB. For no limit, set None in a configuration file (default:
        1GB, or the history's previous limit if that was higher).
    scheme
        Choose the engine for a load-balanced task by this rule: leastload, lru, plainrandom,
        twobin, weighted, pure, or module:Class for a class of your own (default: leastload).
    hwm
        An engine may hold this many tasks at a time; 0 means any number (default: enough to
        keep it busy while more tasks are on their way).
    labels
        Label the engines with these words, by which tasks can choose them (default: none).
    resources
        Each engine has these amounts, which tasks can require, such as 'gpu=1,mem=16' (default:
        none).
    memory_limit
        Kill and replace an engine that uses more memory than this, such as 500MB or 2GiB
        (default: no limit).
    restart
        Replace engines that die, with a backoff (default: True).
    startup_file
        Each engine first runs this Python file in its namespace, and ends if that fails. The
        path is one on the engine's host (default: none).
    startup_code
        Each engine runs this Python code at its start, after the startup file (default: none).
    threads
        Let numpy and other numerical libraries use this many threads on each engine (default:
        the engine's share of the cores, unless OMP_NUM_THREADS or a similar variable is set).
    debug_memory
        Keep up to this much data of failed tasks on each engine, so that you can debug these
        tasks; with 0 you cannot (default: 100MB).
    breakpoint_wait
        A task that has stopped at a breakpoint waits this many seconds for you to call
        rc.debug(); then it goes on. With 0, tasks do not stop (default: 600).
    gpus_per_engine
        Give each engine this many of the GPUs that its job or host has; with 0.5, two engines
        share one (default: every engine sees all GPUs).
    data_memory
        The engines of a host may fill this much shared memory with large results and arguments,
        if the controller is on another host; the rest is spilled to disk (default: a quarter of
        the memory of the host or job).
    spill_dir
        Write data beyond data_memory to this directory, on a local disk of the engines' host
        (default: the temporary directory).
    listen
        Open a port on the engines' host, at which other hosts fetch large data; without one,
        this data passes through the controller (default: True).
    preload
        Also import these modules once for all engines of a host, which saves time and memory;
        False turns all preloading off (default: numpy, scipy, pandas and similar libraries, if
        the program that starts the engines has imported them).
    profile, profile_dir
        Give the name of an IPython profile, or its directory. The profile holds the cluster's
        configuration, logs and history. It is created if it does not exist.
    cluster_id
        This id tells several clusters of one profile apart. ``""`` is the default cluster,
        which ``Client()`` finds, and starting it twice is an error. With None, this becomes the
        default cluster, or gets the id ``2``, ``3``, ... if that one is running.
    host
        Start the whole cluster on this host, ``[user@]host[:port]``, through one SSH login
        (docs/batch.md#from-your-laptop). All paths, the profile and its configuration are then
        those of that host. The cluster outlives a broken connection and a killed program, until
        `abandon_timeout`. Unless you set `engine_timeout`, the start waits for as long as the
        engines' jobs are queued.
    python, setup
        The Python interpreter on other hosts, and lines for a login shell to run first, such
        as ``"module load solver"``. They apply to `host`, to jobs and to engines over SSH.
        The default Python is the one that `setup` activates, or else the same path as here,
        or else ``python3``.
    launcher_options
        These options go to the launcher of the engines. Its guide lists them; see docs/batch.md
        or docs/hosts.md#ssh. The launcher ``local`` has none.
    controller_launcher_options
        These options go to the launcher of the controller, such as ``{"host": "login1"}`` for
        ``ssh``.
    shutdown_atexit
        By default, the cluster ends with this process, even if the process is killed. If False,
        it keeps running, but nothing restarts its controller once this process has ended. For a
        lasting cluster that has such restarts, use ``ipclusterz start --daemonize``.
    config
        These settings override the configuration files. Give them by section, as in
        ``{"Slurm": {"queue": "long"}}``.
    load_profile
        If False, the configuration files are not read.

    Attributes
    ----------
    cluster_id
        This is the id of the cluster. If you have passed None, it is ``""`` until the start.
    profile_dir
        This is the absolute path of the profile's directory.
    """

    cluster_id = _OfControl[str]()
    profile_dir = _OfControl[Path]()
    n = _OfControl[int | None]()
    engine_timeout = _OfControl[float]()
    shutdown_atexit = _OfControl[bool]()

    @ipyparallel_keywords
    @suggesting_with(advice_on_keyword)
    def __init__(
        self,
        n: int | None = None,
        *,
        n_max: int | None = None,
        idle_timeout: float | None = None,
        abandon_timeout: float | None = None,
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
        host: str | None = None,
        python: str | os.PathLike[str] | None = None,
        setup: str | None = None,
        launcher_options: Mapping[str, Any] | None = None,
        controller_launcher_options: Mapping[str, Any] | None = None,
        shutdown_atexit: bool = True,
        config: Mapping[str, Mapping[str, Any]] | None = None,
        load_profile: bool = True,
    ) -> None:
        arguments = {name: each for name, each in locals().items() if name != "self"}
        settings.check_system()
        if cluster_id is not None:
            cluster_id = settings.to_cluster_id(named("cluster_id", to_text, cluster_id or ""))
        load_profile = named("load_profile", to_flag, load_profile or False)
        for name in ("config", "launcher_options", "controller_launcher_options"):
            named(name, to_mapping, arguments[name] or {})
        if host is None:
            directory = settings.profile_dir(profile, profile_dir)
            configured = read_configuration(
                directory if load_profile else None, given=config or {}
            )
            self._control: LocalControl | RemoteControl = LocalControl(
                cluster_config(configured, arguments),
                directory,
                cluster_id,
                self.connect_client_sync,
                self._at_exit,
                arguments,
            )
        else:
            from parallelz.cluster.remote import RemoteControl  # most programs do not need it

            self._control = RemoteControl(arguments, self._at_exit)
        self.shutdown_atexit = named("shutdown_atexit", to_flag, shutdown_atexit or False)
        self._owner_pid = os.getpid()
        self._client: Client | None = None  # the client of the `with` block

    @classmethod
    @ipyparallel_keywords
    def from_file(
        cls,
        file: str | os.PathLike[str] | None = None,
        *,
        profile: str | None = None,
        profile_dir: str | os.PathLike[str] | None = None,
        cluster_id: str = "",
        host: str | None = None,
        python: str | os.PathLike[str] | None = None,
        setup: str | None = None,
        config: Mapping[str, Mapping[str, Any]] | None = None,
        load_profile: bool = True,
    ) -> Cluster:
        """Control a cluster that another process started. It does not end with this process.

        Parameters
        ----------
        file
            This is the path of the cluster's file. By default, `profile` (or `profile_dir`) and
            `cluster_id` choose the cluster.
        host, python, setup
            These say where to log in if the cluster runs on another host; see `Client`.
        config, load_profile
            These mean the same as for `Cluster`, and apply to the engines that you add.

        Raises
        ------
        NoCluster
            If there is no such cluster, or it has ended.
        ClusterError
            If its processes are on another host.
        """
        facts = None
        if host is None:
            directory = settings.profile_dir(profile, profile_dir)
            path = Path(file) if file else settings.cluster_file(directory, cluster_id)
            facts = cluster_file.read_running(path)
            profile, profile_dir, cluster_id = None, facts.profile_dir, facts.cluster_id
        elif file:
            raise ClusterError("with host, give a profile or a cluster_id instead of a file")
        cluster = cls(
            profile=profile,
            profile_dir=profile_dir,
            cluster_id=cluster_id,
            host=host,
            python=python,
            setup=setup,
            shutdown_atexit=False,
            config=config,
            load_profile=load_profile,
        )
        if isinstance(cluster._control, LocalControl):
            assert facts is not None
            cluster._control.attach(facts)
        else:
            cluster._control.attach()
        return cluster

    @property
    def controller(self) -> LaunchedController | None:
        """The launcher of the controller; None before the start and after the stop.

        With `from_file`, this is a new object after each restart of the controller.
        """
        return self._control.controller()

    @property
    def engine_sets(self) -> dict[str, EngineSet]:
        """The cluster's sets of engines, as a dict from each set's id to its launcher.

        A set consists of the engines that were started together, as by one `start_engines`
        call. Its launcher tells you their `state`, their number `n` and their `log`. Pass the
        id to `stop_engines` to stop only that set.
        """
        return self._control.engine_sets()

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
        parts = [f"cluster_id={self.cluster_id!r}", self._control.where()]
        if (controller := self._control.shown_controller()) is not None:
            parts.append(f"controller=<{controller.state}>")
        if sets := self._control.shown_engine_sets():
            parts.append(f"engine_sets={list(sets)}")
        return f"<Cluster({', '.join(parts)})>"

    def _repr_html_(self) -> str:
        """Return what notebooks show: the controller, the sets of engines, and their logs."""
        from parallelz.client.results.html_table import html_table

        launched: dict[str, Launcher] = {}
        if (controller := self._control.shown_controller()) is not None:
            launched["controller"] = controller
        sets = self._control.shown_engine_sets()
        launched |= {f"engine set {set_id}": each for set_id, each in sets.items()}
        rows = [launcher_row(part, each) for part, each in launched.items()]
        which = self._control.where()
        if self.cluster_id:
            which += f", cluster_id={self.cluster_id!r}"
        return html_table("Cluster", which if rows else f"{which}: not running", rows)

    def to_dict(self) -> dict[str, object]:
        """Return the content of the cluster file, or {} if the cluster is not running.

        That file describes the running cluster, such as its id and the processes of its
        controller and engines, so that `from_file` can control it from another program.
        """
        return self._control.to_dict()

    @property
    def cluster_file(self) -> Path:
        """The path of the file in the profile that lists this cluster's running processes.

        Pass it to `from_file` in another program to add engines to the cluster or to stop it.
        """
        return settings.cluster_file(self.profile_dir, self.cluster_id)

    @property
    def client_connection_file(self) -> Path:
        """The path of the file with the address and keys that clients need to connect.

        Pass it to `Client` in another program to use this cluster.
        """
        return settings.connection_file(self.profile_dir, self.cluster_id, "client")

    # -- starting --------------------------------------------------------------------------

    def start_cluster_sync(self, n: int | None = None) -> Self:
        """Start the controller and `n` engines, and wait until the controller is ready.

        The engines may still be starting when this returns. With None for `n`, the cluster's
        own `n` applies. Return the cluster itself, so you can go on with
        ``.connect_client_sync()``.
        """
        self._warn_of_old_profile("engines", "controller")
        with self._stopped_on_failure():
            self._control.start_cluster(n)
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
            self._control.start_controller()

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
        changes = {name: each for name, each in locals().items() if name in keywords()}
        if engines is None:
            self._warn_of_old_profile("engines")
        return self._control.start_engines(n, engine_set_id, engines, launcher_options, changes)

    def _warn_of_old_profile(self, *parts: str) -> None:
        """Warn if the profile chooses a launcher only in ipyparallel's files, which we ignore.

        `parts` names what is about to start: "engines", "controller", or both.
        """
        if not isinstance(self._control, LocalControl):
            return  # the profile is on another host
        chosen = self._control.config.sections.get("Cluster", {})
        unchosen = [part for part in parts if part not in chosen]
        if "engines" in unchosen and (text := ignored_launchers(self.profile_dir, unchosen)):
            warn_user(text, ClusterWarning)

    def connect_client_sync(self, **options: Any) -> Client:  # noqa: ANN401
        """Return a new `Client` of this cluster, with these options. You must close it."""
        from parallelz.client.client import Client

        client = Client(cluster=self, **options)
        self._control.add_client(client)
        return client

    def start_and_connect_sync(self, n: int | None = None, *, activate: bool = False) -> Client:
        """Start the cluster, wait until all engines are ready, and return a client.

        >>> rc = parallelz.Cluster(n=2).start_and_connect_sync()
        >>> rc.ids
        [0, 1]
        >>> rc.close()
        >>> rc.cluster.stop_cluster_sync()  # otherwise it runs until Python exits

        Guide: docs/views.md#connecting

        Parameters
        ----------
        n
            The number of engines to start. By default, it is the `n` of the cluster.
        activate
            If True, ``%px`` uses the new client, even if there is an earlier one.

        Returns
        -------
        Client
            The client is connected, and its attribute ``cluster`` is this cluster.

        Raises
        ------
        ClusterError
            If a process ends instead. The message has the end of its log, and nothing is left
            running.
        """
        with self._stopped_on_failure():
            engine_count = self._control.engine_count(n)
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
            If this takes longer than `engine_timeout`. With `host`, the time in a queue counts
            only if you have set that option.
        """
        self._control.wait_for_engines(client, n)

    # -- stopping and changing ---------------------------------------------------------------

    def stop_engines_sync(self, engine_set_id: str | None = None) -> None:
        """Stop one set of engines or all sets, and wait for their end.

        Raises
        ------
        ClusterError
            If some engines cannot be stopped, for example because a batch system does not
            cancel their jobs. All others are stopped.
        """
        self._control.stop_engines(engine_set_id)
        waiting.wait_for_changes(self._client, self.engine_timeout)

    def stop_controller_sync(self) -> None:
        """Stop the controller, and remove the files of the cluster.

        Clients cannot connect afterwards, and the cluster's id is free for another one. To end
        a whole cluster, use `stop_cluster_sync`, which stops the engines first.
        """
        self._control.stop_controller()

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
        from parallelz.client.last_tasks import (
            wait_for_copies,
            wait_for_history,
            warn_of_unfinished,
        )

        connections = self._control.all_connections()
        for connection in connections:
            connection.pump.expected_end = "this cluster was stopped by stop_cluster()"
        try:
            for connection in connections:
                connection.close_actors()
            wait_for_copies(connections)
            warn_of_unfinished(connections)
            wait_for_history(connections)
        finally:  # even if warnings are errors
            self._control.stop_cluster()

    def mark_watcher(self, log: Path) -> None:
        """Register this process as the watcher, which stays to restart a dead controller.

        ``ipclusterz start --daemonize`` does this. The cluster file gets the pid of this
        process, and the path of its `log`. The watcher must end with the cluster, because
        `stop_cluster` waits for it.
        """
        self._control.mark_watcher(log)

    def restart_engines_sync(self, engine_set_id: str | None = None) -> None:
        """Replace one set of engines or all sets by new engines, which get new ids.

        Use this to get fresh Python processes, without the old variables and imports, while the
        controller keeps running. `engine_set_id` is an id that `start_engines` has returned;
        None means all sets.
        """
        self._control.restart_engines(engine_set_id)
        waiting.wait_for_changes(self._client, self.engine_timeout)

    def signal_engines_sync(self, signum: int, engine_set_id: str | None = None) -> None:
        """Send the operating system's signal `signum` to each engine of one set or of all sets.

        For example, ``signal.SIGINT`` interrupts the tasks that are running. `engine_set_id` is
        an id that `start_engines` has returned; None means all sets.
        """
        self._control.signal_engines(signum, engine_set_id)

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
        from parallelz.client.last_tasks import warn_of_unfinished

        try:
            if kind is None:
                self._last_tasks().wait()
            if kind in _SILENT_ENDS:
                warn_of_unfinished(self._control.connections)
        finally:
            self._end_block()

    __aenter__ = awaited(__enter__)

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        from parallelz.client.last_tasks import warn_of_unfinished

        try:
            if kind is None:
                await self._last_tasks().wait_async()
            if kind in _SILENT_ENDS:
                warn_of_unfinished(self._control.connections)
        finally:
            await awaited(Cluster._end_block)(self)

    # -- inside --------------------------------------------------------------------------------

    def _end_block(self) -> None:
        from parallelz.client.last_tasks import (
            CLUSTER_STOPPED,
            wait_for_copies,
            wait_for_history,
        )

        with contextlib.ExitStack() as steps:  # in reverse order, even after Ctrl-C
            steps.callback(self._control.stop_cluster)
            client, self._client = self._client, None
            if client is not None:
                steps.callback(client.connection.close, CLUSTER_STOPPED, ends_cluster=True)
            for connection in self._control.connections:
                connection.close_actors()
            wait_for_copies(self._control.connections)
            wait_for_history(self._control.connections)

    def _last_tasks(self) -> LastTasks:
        from parallelz.client.last_tasks import LastTasks

        return LastTasks(self._control.connections, self._control.may_get_engines)

    @contextlib.contextmanager
    def _stopped_on_failure(self) -> Iterator[None]:
        was_running = bool(self._control.socket_dir)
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
        else:
            self._control.leave()
