"""The process of the controller: its arguments, log and recorder."""

from __future__ import annotations

import argparse
import gc
import hashlib
import importlib
import json
import logging
import os
import subprocess
import sys
from contextlib import suppress

import msgspec

from parallelz import settings
from parallelz.controller.options import ControllerOptions, controller_parser
from parallelz.errors import ClusterError
from parallelz.options.history import HistoryOptions, to_store
from parallelz.options.option import as_arguments, from_json
from parallelz.options.scheduler import UnknownScheme
from parallelz.scheduler.placement import Room, scheme_named
from parallelz.system.files.descriptors import allow_open_files
from parallelz.system.output.log_tee import LOG_FORMAT, copy_log, treat_stderr_as_log
from parallelz.system.processes import children
from parallelz.system.processes.commands import module_command
from parallelz.transport.security import (
    ClusterSecrets,
    read_secrets,
    read_secrets_file,
    runtime_dir_of,
)

GC_THRESHOLDS = (100_000, 50, 100)  # there are many live tasks, but no reference cycles


def run(args: argparse.Namespace) -> int:
    """Run a controller with the arguments of `controller_parser`; return the exit status.

    The status is 2 for an unknown scheme or store, and 1 if another cluster has replaced this
    one.
    """
    options = from_json(args.options, ControllerOptions)
    try:
        scheme = find_scheme(options.scheduler.scheme)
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
    gc.set_threshold(*GC_THRESHOLDS)
    has_history = options.history.store != "none"
    starter = RecorderStarter(args, options.history, secrets) if has_history else None
    from parallelz.controller.serving import serve  # while the recorder imports its modules

    return serve(args, options, secrets, scheme, starter)


def run_key(secrets: ClusterSecrets) -> str:
    """Return the key under which the history records this life of the cluster.

    It stays the same when only the controller restarts.
    """
    tokens = "".join(secrets.infos[role].token for role in sorted(secrets.infos))
    return hashlib.sha256(tokens.encode()).hexdigest()[:32]


def find_scheme(name: str) -> type[Room]:
    """Return the class that chooses engines for tasks, given its name or ``module:Class``.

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
    """Return the command line that starts the recorder.

    `secrets` only yield the key of this run; they do not appear in the command.
    """
    database = settings.database_file(args.profile_dir, args.cluster_id)
    copied = [] if args.log_file is None else ["--log-file", str(args.log_file)]
    return [
        *(*module_command("parallelz.controller.recorder_process"), *copied),
        *(*as_arguments(history), "--path", str(database)),
        *("--run", run_key(secrets), "--cluster", f"{args.profile_dir}:{args.cluster_id}"),
        *("--parent-pid", str(os.getpid())),
    ]


class RecorderStarter:
    """A callable that starts a recorder, the process that writes the cluster's history.

    The first one starts at once, because the stop of a short run would wait for its imports.
    It waits for its input, so a controller that cannot start changes no history.
    """

    def __init__(
        self, args: argparse.Namespace, history: HistoryOptions, secrets: ClusterSecrets
    ) -> None:
        self._command = recorder_command(args, history, secrets)
        self._info = json.dumps(msgspec.to_builtins(secrets.infos["recorder"])).encode()
        self._first: subprocess.Popen[bytes] | None = None
        with suppress(OSError):  # the first call tries again, and its caller reports the error
            self._first = self._start()

    def __call__(self) -> subprocess.Popen[bytes]:
        """Return a new recorder process; the first call gets the one that was started early."""
        process, self._first = self._first or self._start(), None
        children.give_input(process, self._info)
        return process

    def _start(self) -> subprocess.Popen[bytes]:
        # In a new session, so that Ctrl-C in a terminal does not reach it before the
        # controller.
        return children.start(
            self._command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, apart="session"
        )


if __name__ == "__main__":
    sys.exit(run(controller_parser("parallelz.controller.process").parse_args()))
