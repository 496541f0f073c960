"""The subcommands of ``ipclusterz``."""

from __future__ import annotations

import argparse
import contextlib
import json
import logging
import os
import sys
import time
from collections import deque
from collections.abc import Callable, Iterable, Mapping
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from typing import Any, BinaryIO, cast

import msgspec

from parallelz import settings
from parallelz.cli import background, common, configured
from parallelz.cli.watching import client_of
from parallelz.cluster import Cluster
from parallelz.cluster.other_nodes import stop_through_controller
from parallelz.errors import ClusterError, ParallelzError
from parallelz.launch import cluster_file, clusters, visitors
from parallelz.launch.cluster_file import ClusterFacts, ClusterRunning, LaunchedFacts, NoCluster
from parallelz.launch.config.sections import COMMANDS
from parallelz.launch.launcher import EngineSet, Launcher
from parallelz.safe_strings import counted
from parallelz.system.files import open_fd
from parallelz.system.output import streams
from parallelz.transport.advice import command_line

FOLLOW_PERIOD_S = 0.2  # polling, because some file systems do not announce changes
SIGNAL_CHECK_PERIOD_S = 0.5
HOST_CHECK_PERIOD_S = 2.0


def start(args: argparse.Namespace) -> int:
    """Run ``ipclusterz start``: start a controller and engines, and say how to use them."""
    streams.outlive_readers()
    common.end_on_signals()
    leave = background.enter(args.argv) if args.daemonize and not args.host else None
    logging.basicConfig(format="ipclusterz: %(message)s")
    logging.getLogger("parallelz.cluster.scaling").setLevel(
        logging.INFO
    )  # why engines come and go
    cluster = Cluster(
        **common.site_arguments(args),
        config=configured.read(args),
        load_profile=bool(args.host),
        **common.arguments(args),
        shutdown_atexit=not args.daemonize,
    )
    started = is_left = False
    try:
        with cluster.start_and_connect_sync() as client:
            engine_count = len(client)
        started = True
        _print_started(cluster, engine_count, args)
        if args.host:  # its watcher runs there
            is_left = args.daemonize
            if not is_left:
                _poll_host_while(cluster.to_dict)
                common.say("The cluster was stopped")
            return common.DONE
        if leave is not None:
            _detach(cluster, leave)
        return _wait_for_controller(cluster)
    except ClusterRunning as error:
        common.say(f"ipclusterz: {error}", file=sys.stderr)
        return common.ALREADY_STARTED
    except KeyboardInterrupt:
        if not started:
            raise
        common.say("Stopping")
        return common.DONE
    finally:
        if not is_left:
            common.ignore_signals()
            cluster.stop_cluster_sync()


def _detach(cluster: Cluster, leave: Callable[[Path], None]) -> None:
    """Detach this process from the terminal, and register it as the cluster's watcher."""
    log = settings.log_file(cluster.profile_dir, cluster.cluster_id, "watcher")
    cluster.mark_watcher(log)
    leave(log)
    logging.basicConfig(format="%(asctime)s %(process)d %(message)s", force=True)


def _print_started(cluster: Cluster, engine_count: int, args: argparse.Namespace) -> None:
    common.say(f"Started {_title(cluster.cluster_id)} with {counted(engine_count, 'engine')}")
    choice = common.cluster_choice(args)
    arguments = [f"{name}={text!r}" for name, text in choice.items()]
    common.say(f"Use it from Python with: parallelz.Client({', '.join(arguments)})")
    if args.host:
        common.say(f"Show its logs with: {command_line('logs', **choice)}")
    else:
        common.say(f"Logs are in {settings.log_dir(cluster.profile_dir)}")
    end = command_line("stop", **choice) if args.daemonize else "Ctrl-C"
    common.say(f"Stop it with: {end}")


def _wait_for_controller(cluster: Cluster) -> int:
    """Keep ``ipclusterz start`` running until the controller has ended for good.

    A controller that is restarted does not end the wait.
    """
    controller = cluster.controller
    assert controller is not None
    for engine_set in cluster.engine_sets.values():
        engine_set.on_stop(partial(_print_ended, engine_set))
    _await_end(controller)
    if controller.has_failed:  # the error is in the log
        return common.FAILED
    common.say("The cluster was stopped")
    return common.DONE


def _await_end(launched: Launcher) -> None:
    # Python notices a signal that arrives just before the wait only after it.
    while not launched.wait(SIGNAL_CHECK_PERIOD_S):
        pass


def _poll_host_while(is_running: Callable[[], object]) -> None:
    """Wait until `is_running`, which asks another host about a cluster, returns false.

    If the host cannot be reached, print the error and keep trying, so that a network outage
    does not stop the cluster or its engines. But a refused login is raised.
    """
    from parallelz.transport.login.process import LoginRefused

    while True:
        try:
            if not is_running():
                return
        except LoginRefused:
            raise
        except ClusterError as error:
            common.say(f"ipclusterz: {error}", file=sys.stderr)
        time.sleep(HOST_CHECK_PERIOD_S)


def _print_ended(engines: EngineSet) -> None:
    if engines.poll() != 0 and not engines.is_stopping:
        common.say(f"ipclusterz: {engines.explain_end()}", file=sys.stderr)


def engines(args: argparse.Namespace) -> int:
    """Run ``ipclusterz engines``: add engines to a cluster, and wait until they join."""
    streams.outlive_readers()
    common.end_on_signals()
    logging.basicConfig(format="ipclusterz: %(message)s")
    cluster = Cluster.from_file(
        **common.site_arguments(args),
        config=configured.read(args),
        load_profile=bool(args.host),
    )
    cluster.shutdown_atexit = not args.daemonize
    set_id = ""
    left = False
    try:
        with cluster.connect_client_sync() as client:
            ready_count = len(client)
            set_id = cluster.start_engines_sync(**common.arguments(args))
            added = cluster.engine_sets[set_id].n
            cluster.wait_for_engines_sync(client, ready_count + added)
        common.say(f"Added {added} engines as set {set_id}")
        left = bool(args.daemonize)
        if not left:
            common.say("Ctrl-C stops them")
            if args.host:
                _poll_host_while(
                    lambda: getattr(cluster.engine_sets.get(set_id), "state", "") == "running"
                )
            else:
                _await_end(cluster.engine_sets[set_id])
        return common.DONE
    finally:
        if set_id and not left:
            common.ignore_signals()
            cluster.stop_engines_sync(set_id)


def stop(args: argparse.Namespace) -> int:
    """Run ``ipclusterz stop``: stop one cluster, or with ``--all`` those of a profile.

    This works whichever program has started them.
    """
    streams.outlive_readers()
    directory = common.chosen_profile_dir(args)
    cluster_ids = [args.cluster_id]
    errors: list[Exception] = []
    if args.all:
        found, unreadable = clusters.find(directory)
        errors += unreadable
        # On other hosts, a cluster without a watcher may be part of a script in a job.
        cluster_ids = [
            each.cluster_id
            for each in found
            if each.is_running
            and (each.is_local or (each.watcher and visitors.is_reachable(each)))
        ]
    status = common.DONE if cluster_ids else common.ALREADY_STOPPED
    for cluster_id in cluster_ids:
        try:
            path = settings.cluster_file(directory, cluster_id)
            if (facts := _reachable_facts(path)).is_local:
                Cluster.from_file(path, load_profile=False).stop_cluster_sync()
            else:
                stop_through_controller(facts)
        except NoCluster as error:
            common.say(f"ipclusterz: {error}", file=sys.stderr)
            status = common.ALREADY_STOPPED
            continue
        except (ParallelzError, TimeoutError, OSError) as error:
            errors.append(error)  # continue with the others
            continue
        common.say(f"Stopped {_title(cluster_id)} in {directory}")
        if not args.all and (others := cluster_file.other_clusters(path)):
            common.say(others)
    if not cluster_ids:
        common.say(f"ipclusterz: no cluster is running in {directory}", file=sys.stderr)
    return _print_errors(errors) or status


def _reachable_facts(path: Path) -> ClusterFacts:
    """Read the cluster file `path`, which lists the processes of a running cluster.

    Raise NoCluster if it has ended, and ClusterError if it is out of reach.
    """
    facts = cluster_file.read_if_running(path)
    if facts is not None and not facts.is_local and visitors.is_reachable(facts):
        return facts
    return cluster_file.read_running(path)


def status(args: argparse.Namespace) -> int:
    """Run ``ipclusterz status``: print whether each process of a cluster is running.

    Scripts can use the exit status as a health check.
    """
    path = settings.cluster_file(common.chosen_profile_dir(args), args.cluster_id)
    try:
        facts = _reachable_facts(path)
    except NoCluster as error:
        raise common.NothingThere(error) from None
    processes = _processes(facts)
    states = {name: _state_of(facts, each) for name, each in processes.items()}
    if not facts.is_local:
        states["controller"] = "running"  # it is reachable
    asks = states["controller"] == "running"
    engine_ids: list[int] = []
    away_ids: list[int] = []
    recorder: Mapping[str, object] = {}
    if asks:
        with client_of(args) as client:
            engine_ids = client.ids
            dump = client.dump()
        recorder = cast("Mapping[str, object]", dump["recorder"])
        engines = cast("Mapping[int, Mapping[str, object]]", dump["engines"])
        away_ids = sorted(engine_id for engine_id, each in engines.items() if each["away"])
    answering = [each for each in engine_ids if each not in away_ids]
    if args.output == "json":
        shown = {"states": states, "engine_ids": answering, "away_ids": away_ids}
        shown["recorder"] = dict(recorder)
        common.say(json.dumps({**_as_dict(facts), **shown}, indent=1))
    else:
        where = "" if facts.is_local else f" on {facts.host}"
        common.say(f"{_title(facts.cluster_id).capitalize()} in {facts.profile_dir}{where}")
        for name, launched in processes.items():
            more = f"{_identity(launched)} {launched.log}" if launched else ""
            common.say(f"  {name:<12} {states[name]:<8} {more}")
        if asks:
            verb = "answers" if len(answering) == 1 else "answer"
            common.say(f"  {counted(len(answering), 'engine')} {verb}: {answering}")
            if away_ids:
                common.say(f"  {len(away_ids)} out of reach: {away_ids}")
            common.say(f"  {'history':<12} {history_line(recorder, facts)}")
        if others := cluster_file.other_clusters(path):
            common.say(others)
    fine = {"running"} if facts.is_local else {"running", "unknown"}
    in_order = fine.issuperset(states.values()) and not (away_ids or recorder["trouble"])
    return common.DONE if in_order else common.FAILED


def _state_of(facts: ClusterFacts, launched: LaunchedFacts | None) -> str:
    if launched is None or "jobs" not in launched.details:
        return facts.state_of(launched)
    # Imported here, because other launchers do not need it.
    from parallelz.launch.batch.engines import state_of_jobs

    return state_of_jobs(launched)


def _identity(launched: LaunchedFacts) -> str:
    if "jobs" in launched.details:
        return f"jobs {launched.details['jobs']:<7}"
    return f"pid {launched.pid:<8}"


def _processes(facts: ClusterFacts) -> dict[str, LaunchedFacts | None]:
    found = {"controller": facts.controller}
    if facts.watcher is not None:
        found["watcher"] = facts.watcher
    return found | {f"engines {set_id}": each for set_id, each in facts.engine_sets.items()}


def history_line(recorder: Mapping[str, object], facts: ClusterFacts) -> str:
    """Return the line of ``ipclusterz status`` that says where and whether tasks are recorded.

    `recorder` is the controller's report on the process that writes the history.
    """
    where = facts.store
    if where == "sqlite":
        where = f"sqlite  {settings.database_file(Path(facts.profile_dir), facts.cluster_id)}"
        if facts.controller and facts.controller.launcher == "ssh":
            where = f"sqlite  on {facts.controller.launcher_options['host']}"
        elif facts.controller and facts.controller.launcher == "kubernetes":
            where = "sqlite  in the pod of the controller"
    if not recorder["is_kept"]:
        state = "off"
    elif trouble := recorder["trouble"]:
        return f"stuck    {where}, nothing is written: {trouble}"
    else:
        state = "written"
    lost = recorder["lost_records"]
    return f"{state:<8} {where}{f', {lost} records were lost' if lost else ''}"


def list_clusters(args: argparse.Namespace) -> int:
    """Run ``ipclusterz list``: print the clusters of all profiles, or of the chosen one."""
    found: list[ClusterFacts] = []
    errors: list[ClusterError] = []
    for directory in _profile_dirs(args):
        there, unreadable = clusters.find(directory)
        found += there
        errors += unreadable
    if args.output == "json":
        common.say(json.dumps([_as_dict(each) for each in found], indent=1))
        return _print_errors(errors)
    row = "{:<16} {:<20} {:<8} {:>7}  {}"
    common.say(row.format("PROFILE", "CLUSTER ID", "STATE", "ENGINES", "DIRECTORY"))
    for each in found:
        common.say(
            row.format(
                Path(each.profile_dir).name.removeprefix("profile_"),
                each.cluster_id or "''",
                _state(each),
                sum(engine_set.n for engine_set in each.engine_sets.values()),
                each.profile_dir,
            )
        )
    return _print_errors(errors)


def clean(args: argparse.Namespace) -> int:
    """Run ``ipclusterz clean``: remove the files that ended clusters have left behind.

    A cluster that was killed could not remove them itself. With ``--force``, also remove those
    of clusters whose state is unknown.
    """
    streams.outlive_readers()
    errors: list[ClusterError] = []
    for directory in _profile_dirs(args):
        removed, left = clusters.clean(directory, force=args.force)
        for cluster_id in removed:
            common.say(f"Removed the files of {_title(cluster_id)} in {directory}")
        errors += left
    return _print_errors(errors)


def _profile_dirs(args: argparse.Namespace) -> list[Path]:
    is_chosen = args.profile or args.profile_dir
    return [common.chosen_profile_dir(args)] if is_chosen else settings.profile_dirs()


def _print_errors(errors: Iterable[Exception]) -> int:
    """Print errors to stderr; return the exit status, which is 1 if there are any, else 0."""
    status = common.DONE
    for error in errors:
        common.say(f"ipclusterz: {error}", file=sys.stderr)
        status = common.FAILED
    return status


def create(args: argparse.Namespace) -> int:
    """Run ``ipclusterz create``: make a profile, the directory for a cluster's files."""
    streams.outlive_readers()
    chosen = common.chosen_profile_dir(args)
    existed = chosen.exists()
    directory = settings.writable_profile_dir(chosen)
    common.say(f"{'There was already' if existed else 'Made'} {directory}")
    configured.write_files(directory, COMMANDS)
    return common.DONE


def logs(args: argparse.Namespace) -> int:
    """Run ``ipclusterz logs``: print the last lines of each log of a cluster's processes."""
    profile_dir = common.chosen_profile_dir(args)
    with ExitStack() as stack:
        files: dict[Path, BinaryIO] = {}
        for path in settings.log_files(profile_dir, args.cluster_id):
            files[path] = stack.enter_context(open(path, "rb", opener=open_fd))
            last_ones = deque(files[path], args.lines)  # a log may be larger than the memory
            lines = b"".join(last_ones).decode(errors="replace").splitlines()
            common.say(f"==> {path} <==")
            common.say("\n".join(lines[-args.lines :]))
        if not files and not args.follow:
            directory = settings.log_dir(profile_dir)
            common.say(f"ipclusterz: there are no logs in {directory}", file=sys.stderr)
            return common.FAILED
        last = None
        while args.follow and streams.has_reader():
            for path, file in files.items():
                last = _show_more(path, file, last)
            for path in settings.log_files(profile_dir, args.cluster_id):
                if path not in files or _is_replaced(path, files[path]):
                    files[path] = stack.enter_context(open(path, "rb", opener=open_fd))
            time.sleep(FOLLOW_PERIOD_S)
    return common.DONE


def _is_replaced(path: Path, file: BinaryIO) -> bool:
    """Return whether `path` now names another file than the open log `file`.

    That happens when a cluster is restarted.
    """
    with contextlib.suppress(FileNotFoundError):
        return not os.path.samestat(path.stat(), os.fstat(file.fileno()))
    return False


def _show_more(path: Path, file: BinaryIO, last: Path | None) -> Path | None:
    """Print the new lines of the log `file`; return the path of the log that was printed last.

    `last` is the result of the previous call.
    """
    more = file.read()
    if not more:
        return last
    if path != last:
        common.say(f"==> {path} <==")
    common.say(more.decode(errors="replace").replace("\r\n", "\n"), end="")
    return path


def _title(cluster_id: str) -> str:
    return f"cluster {cluster_id!r}" if cluster_id else "the cluster"


def _state(facts: ClusterFacts) -> str:
    if not facts.is_running:
        return "ended"
    if facts.controller is None:
        return "starting"
    return facts.state_of(facts.controller)


def _as_dict(facts: ClusterFacts) -> dict[str, object]:
    shown: dict[str, Any] = {**msgspec.to_builtins(facts), "state": _state(facts)}
    for set_id, launched in facts.engine_sets.items():
        shown["engine_sets"][set_id]["options"] = msgspec.structs.asdict(launched.options)
    return shown
