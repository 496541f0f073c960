"""Puts a controller together, and runs it until a signal or a client stops it."""

from __future__ import annotations

import argparse
import gc
import logging
import random
import signal
import time
from collections.abc import Callable
from pathlib import Path

from parallelz import settings
from parallelz.controller.controller import Controller
from parallelz.controller.history.recording import RecorderProcess, Recording
from parallelz.controller.memory import reuse_memory
from parallelz.controller.options import ControllerOptions
from parallelz.options.history import HistoryOptions
from parallelz.scheduler.placement import Room
from parallelz.scheduler.scheduler import Scheduler
from parallelz.store.argument_files import ArgumentFiles
from parallelz.system.processes import children
from parallelz.system.processes.job_control import write_to_stderr_of
from parallelz.system.processes.process_signals import receive_signals, wake_for_signals
from parallelz.transport.security import ClusterSecrets
from parallelz.transport.sockets import term_context

logger = logging.getLogger(__name__)


def serve(
    args: argparse.Namespace,
    options: ControllerOptions,
    secrets: ClusterSecrets,
    scheme: type[Room],
    start_recorder: Callable[[], RecorderProcess] | None,
) -> int:
    """Build the controller of this process, and run it until a signal or a client stops it."""
    recording = Recording(
        start_recorder,
        limits=options.limits,
        bytes_max=options.history.bytes_max,
        argument_files=_argument_files(args, options.history),
    )
    # Number runs by the time, so that those after a restart differ from earlier ones.
    first_run = int(time.time() * 1000) if args.resume else 0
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
    recording.start_recorder()
    gc.freeze()  # imported objects live as long as the process, so never search them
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
    """Return the files in which large arguments survive a restart of the controller.

    Return None if there is no history on disk, so that the tasks would not survive either.
    """
    if history.store in ("none", "memory"):
        return None
    files = ArgumentFiles(settings.arguments_dir(args.profile_dir, args.cluster_id))
    if not args.resume:
        files.clear()  # the tasks of a cluster that was killed end when it starts again
    return files


def _reason_for(signum: int) -> str:
    return f"it was stopped by {signal.Signals(signum).name}"
