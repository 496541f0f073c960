"""The process of the controller: its arguments, log, signals and recorder."""

from __future__ import annotations

import argparse
import gc
import hashlib
import importlib
import json
import logging
import os
import random
import signal
import subprocess
import sys
import time
from collections.abc import Callable
from pathlib import Path

import msgspec

from parallelz import settings
from parallelz.controller.controller import Controller
from parallelz.controller.history.recording import Recording
from parallelz.controller.memory import reuse_memory
from parallelz.controller.options import ControllerOptions, controller_parser
from parallelz.core.placement import Room, scheme_named
from parallelz.core.scheduler import Scheduler
from parallelz.errors import ClusterError
from parallelz.options.history import HistoryOptions, to_store
from parallelz.options.option import as_arguments, from_json
from parallelz.options.scheduler import UnknownScheme
from parallelz.store.argument_files import ArgumentFiles
from parallelz.system.files.descriptors import allow_open_files
from parallelz.system.output.log_tee import LOG_FORMAT, copy_log, treat_stderr_as_log
from parallelz.system.processes import children
from parallelz.system.processes.commands import module_command
from parallelz.system.processes.job_control import write_to_stderr_of
from parallelz.system.processes.process_signals import receive_signals, wake_for_signals
from parallelz.transport.security import (
    ClusterSecrets,
    read_secrets,
    read_secrets_file,
    runtime_dir_of,
)
from parallelz.transport.sockets import term_context

logger = logging.getLogger(__name__)

GC_THRESHOLDS = (100_000, 50, 100)  # there are many live tasks, but no reference cycles


def run(args: argparse.Namespace) -> int:
    """Run a controller with the arguments of `controller_parser`; return the exit status."""
    options = from_json(args.options, ControllerOptions)
    try:
        find_scheme(options.scheduler.scheme)
        to_store(options.history.store)
    except ClusterError as error:
        sys.stderr.write(f"ipcontrollerz: {error}\n")
        return 2
    logging.basicConfig(level=logging.INFO, format=LOG_FORMAT)
    if args.log_file is not None:
        copy_log(args.log_file)
    else:
        treat_stderr_as_log()
    if args.file is not None:
        secrets = read_secrets_file(args.file)
    else:
        secrets = read_secrets(args.profile_dir, args.cluster_id)
    if args.socket_dir not in (None, str(runtime_dir_of(secrets))):
        sys.stderr.write("ipcontrollerz: the cluster was stopped, and another one started\n")
        return 1
    allow_open_files()  # each connection is one
    return _serve(args, options, secrets)


def _serve(
    args: argparse.Namespace, options: ControllerOptions, secrets: ClusterSecrets
) -> int:
    starter = _recorder_starter(args, options.history, secrets)
    recording = Recording(
        starter,
        limits=options.limits,
        bytes_max=options.history.bytes_max,
        argument_files=_argument_files(args, options.history),
    )
    # Number runs by the time, so that those after a restart differ from earlier ones.
    first_run = int(time.time() * 1000) if args.resume else 0
    scheme = find_scheme(options.scheduler.scheme)
    scheduler = Scheduler(scheme, options.scheduler.hwm, random.randrange, first_run)
    scheduler.roster.starts_on_demand = options.scheduler.starts_on_demand
    shared_memory = secrets.infos["client"].shared_memory
    controller = Controller(
        secrets,
        recording,
        args.parent_pid,
        scheduler=scheduler,
        resume=args.resume,
        shared_memory=Path(shared_memory) if shared_memory else None,
        limits=options.limits,
    )
    controller.pauses.tell_stopped = write_to_stderr_of
    stop_signals = (signal.SIGTERM, signal.SIGINT)
    for signum in stop_signals:
        signal.signal(signum, lambda number, _frame: controller.stop(_reason_for(number)))
    # A stop waits for the recorder's exit, which comes a little after its last message.
    wake_for_signals(controller.wake)
    receive_signals()
    logger.info("= listens on %s", ", ".join(secrets.bind_urls))
    if args.ready_fd is not None:
        with open(children.inherited_file(args.ready_fd), "wb") as ready:
            ready.write(b"ready\n")
    recording.start_recorder()  # while the engines start, because a stop would wait for it
    gc.freeze()  # imported objects live as long as the process, so never search them
    gc.set_threshold(*GC_THRESHOLDS)
    reuse_memory()
    try:
        controller.run()
    except Exception:
        logger.exception("! the controller failed")
        raise
    finally:
        wake_for_signals(None)
        controller.close()
        term_context()
        # Python removes handlers as it exits, so a second signal would change the exit status.
        for signum in stop_signals:
            signal.signal(signum, signal.SIG_IGN)
    return 0


def _argument_files(args: argparse.Namespace, history: HistoryOptions) -> ArgumentFiles | None:
    """Return where large arguments outlive this controller, if its tasks do."""
    if history.store in ("none", "memory"):
        return None
    files = ArgumentFiles(settings.arguments_dir(args.profile_dir, args.cluster_id))
    if not args.resume:
        files.clear()  # the tasks of a cluster that was killed end when it starts again
    return files


def _reason_for(signum: int) -> str:
    return f"it was stopped by {signal.Signals(signum).name}"


def run_key(secrets: ClusterSecrets) -> str:
    """Return a key for this run of the cluster, which is the same after a restart."""
    tokens = "".join(secrets.infos[role].token for role in sorted(secrets.infos))
    return hashlib.sha256(tokens.encode()).hexdigest()[:32]


def find_scheme(name: str) -> type[Room]:
    """Return the class of a scheme, given its name or ``module:Class``.

    Raises
    ------
    UnknownScheme
        If there is no such class, or it is not a `Room`.
    """
    module_name, colon, class_name = name.partition(":")
    if not colon:
        return scheme_named(name)
    try:
        found = getattr(importlib.import_module(module_name), class_name)
    except (ImportError, AttributeError) as error:
        raise UnknownScheme(f"the scheme {name!r} cannot be imported: {error}") from error
    if not (isinstance(found, type) and issubclass(found, Room)):
        raise UnknownScheme(f"the scheme {name!r} is no subclass of {Room.__module__}.Room")
    return found


def recorder_command(
    args: argparse.Namespace, history: HistoryOptions, secrets: ClusterSecrets
) -> list[str]:
    """Return the command line of the recorder of a controller with these arguments."""
    database = settings.database_file(args.profile_dir, args.cluster_id)
    copied = [] if args.log_file is None else ["--log-file", str(args.log_file)]
    return [
        *(*module_command("parallelz.controller.recorder_process"), *copied),
        *(*as_arguments(history), "--path", str(database)),
        *("--run", run_key(secrets), "--cluster", f"{args.profile_dir}:{args.cluster_id}"),
        *("--parent-pid", str(os.getpid())),
    ]


def _recorder_starter(
    args: argparse.Namespace, history: HistoryOptions, secrets: ClusterSecrets
) -> Callable[[], subprocess.Popen[bytes]] | None:
    if history.store == "none":
        return None
    command = recorder_command(args, history, secrets)
    info = json.dumps(msgspec.to_builtins(secrets.infos["recorder"])).encode()

    def start() -> subprocess.Popen[bytes]:
        # In a new session, so that Ctrl-C in a terminal does not reach it before the
        # controller.
        process = children.start(
            command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, apart="session"
        )
        children.give_input(process, info)
        return process

    return start


if __name__ == "__main__":
    sys.exit(run(controller_parser("parallelz.controller.process").parse_args()))
