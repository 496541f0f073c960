"""The commands for the history of a cluster: ``ipclusterz timeline`` and ``adopt``."""

from __future__ import annotations

import argparse
import socket
from contextlib import closing
from datetime import datetime
from pathlib import Path

from parallelz import settings
from parallelz.cli import common
from parallelz.cli.watching import client_of, running_cluster
from parallelz.client.performance.past_run import KEYS, PastRun, run_of
from parallelz.client.performance.remote_history import RemoteHistory
from parallelz.client.performance.report import write_report
from parallelz.client.performance.trace import write_trace
from parallelz.controller.history.keys import history_keys
from parallelz.errors import ClusterError, ParallelzError
from parallelz.launch.config.files import read_configuration
from parallelz.options.history import conninfo_of, is_postgresql
from parallelz.safe_strings import counted
from parallelz.store.interface import scan
from parallelz.store.sqlite.reader import SqliteReader, up_to_date

LISTED_COUNT_MAX = 20


def timeline(args: argparse.Namespace) -> int:
    """Run ``ipclusterz timeline``: write to a file which tasks ran when, and where.

    The tasks come from the recorded history, so the cluster need not be running.
    """
    facts = running_cluster(args, accepts_history=True)
    database = settings.database_file(common.chosen_profile_dir(args), args.cluster_id)
    if facts is not None:
        with client_of(args) as client:
            client.db_query({"msg_id": ""})  # everything is in the file when it answers
            is_here = facts.shares_history_file
            history = SqliteReader(database) if is_here else RemoteHistory(client.connection)
            run = _read(history, args.run)
    else:
        with up_to_date(database) as readable:
            run = _read(SqliteReader(readable), args.run)
    is_report = Path(args.file).suffix.lower() in (".html", ".htm", ".pdf")
    path = (write_report if is_report else write_trace)(run, args.file)
    print(f"Wrote {counted(len(run.tasks), 'task')} to {path}")
    return common.DONE


def _read(history: SqliteReader | RemoteHistory, place: int) -> PastRun:
    """Load the tasks of one life of a cluster from its history, for a timeline.

    `place` counts backwards: 1 is the latest time that the cluster ran, and 2 the one before.
    """
    runs = history.runs()
    if place > len(runs):
        raise ParallelzError(f"the history has only {counted(len(runs), 'run')}")
    run = runs[place - 1]
    start = datetime.fromtimestamp(run.started_s).astimezone()
    print(f"Reading the run of {start.day} {start:%B %Y, %H:%M}", flush=True)
    return run_of(scan(history.page, {}, KEYS, run.number), history.engine_changes(run.number))


def adopt(args: argparse.Namespace) -> int:
    """Sign the tasks that an earlier release recorded in PostgreSQL; list other clusters.

    Results without a signature are not opened, because anybody who can write to the database
    could have put code into their pickles. With ``ipclusterz adopt``, the user vouches for
    them.
    """
    directory = common.chosen_profile_dir(args)
    store = args.store or str(read_configuration(directory).get("History", {}).get("store"))
    if not is_postgresql(store):
        raise ClusterError(
            "only a history in PostgreSQL has signatures; name its database with --store=URL"
        )
    # Not at the top: psycopg may be missing, which the check of the store has reported.
    from parallelz.store.postgres.signing import Signer
    from parallelz.store.postgres.store import PostgresStore

    conninfo = conninfo_of(store)
    with closing(PostgresStore(conninfo, Signer([]))) as history:
        counts = history.unsigned_counts()
    for cluster in args.recorded_by or [
        f"{socket.gethostname()}:{directory}:{args.cluster_id}"
    ]:
        if counts.pop(cluster, None) is None:
            print(f"The cluster {cluster!r} has no unsigned tasks")
            continue
        settings.make_profile_dir(directory)
        print(f"Signing the tasks of the cluster {cluster!r}", flush=True)
        with closing(PostgresStore(conninfo, Signer(history_keys(directory)))) as history:
            print(f"Signed {counted(history.adopt(cluster), 'task')}")
    if counts:
        print("Other clusters have unsigned tasks; name yours with --recorded-by:")
    for cluster, count in list(counts.items())[:LISTED_COUNT_MAX]:
        print(f"  {cluster!r:.300}: {counted(count, 'task')}")
    return common.DONE
