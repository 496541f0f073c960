"""``ipclusterz adopt``: signs tasks that an earlier release recorded in PostgreSQL."""

from __future__ import annotations

import argparse
import socket

from parallelz import settings
from parallelz.cli import common
from parallelz.client.showing import counted
from parallelz.controller.history.keys import history_keys
from parallelz.errors import ClusterError
from parallelz.launch.config.files import read_configuration
from parallelz.store.choice import conninfo_of, is_postgresql

LISTED_COUNT_MAX = 20


def adopt(args: argparse.Namespace) -> int:
    """Sign the unsigned tasks of the chosen clusters, and list those of other clusters."""
    directory = common.chosen_profile_dir(args)
    store = args.store or str(read_configuration(directory).get("History", {}).get("store"))
    if not is_postgresql(store):
        raise ClusterError(
            "only a history in PostgreSQL has signatures; name its database with --store=URL"
        )
    # Not at the top: psycopg may be missing, which the check of the store has reported.
    from parallelz.store.postgres import adoption
    from parallelz.store.postgres.signing import Signer

    conninfo = conninfo_of(store)
    counts = adoption.unsigned_counts(conninfo)
    for cluster in args.recorded_by or [
        f"{socket.gethostname()}:{directory}:{args.cluster_id}"
    ]:
        if counts.pop(cluster, None) is None:
            print(f"The cluster {cluster!r} has no unsigned tasks")
            continue
        settings.make_profile_dir(directory)
        print(f"Signing the tasks of the cluster {cluster!r}", flush=True)
        count = adoption.adopt(conninfo, Signer(history_keys(directory)), cluster)
        print(f"Signed {counted(count, 'task')}")
    if counts:
        print("Other clusters have unsigned tasks; name yours with --recorded-by:")
    for cluster, count in list(counts.items())[:LISTED_COUNT_MAX]:
        print(f"  {cluster!r:.300}: {counted(count, 'task')}")
    return common.DONE
