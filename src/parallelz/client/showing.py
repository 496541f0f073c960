"""The reprs of clients and views, at a prompt and in notebooks.

They show what the client knows already. No repr asks the controller, waits or raises, so a
cluster that is stuck or gone can still be displayed.
"""

from __future__ import annotations

import os
from collections import Counter
from collections.abc import Mapping, Sequence
from html import escape
from pathlib import Path
from urllib.parse import quote

from parallelz import settings
from parallelz.client.engines import listed
from parallelz.client.results.html_table import html_table
from parallelz.client.wire.connection import Connection
from parallelz.client.wire.pending.ledger import Ledger
from parallelz.display.task_outputs import show_bundle
from parallelz.ids import EngineId
from parallelz.ipython_shell import is_notebook
from parallelz.options.values import size_text
from parallelz.safe_strings import brief_repr, counted
from parallelz.system.files.paths import with_slashes
from parallelz.system.output.warn_user import warn_user
from parallelz.warning_categories import UsageWarning

FUNCTIONS_COUNT_MAX = 3


def client_text(connection: Connection) -> str:
    """Return the summary in a client's repr: its engine count and its unfinished tasks."""
    if connection.is_closed:
        return "closed"
    if connection.pump.obstacle:
        return connection.pump.obstacle.partition("\n")[0]
    ledger = connection.ledger
    engines = counted(len(ledger.engines), "engine")
    unfinished = len(ledger.awaited)
    if not unfinished:
        return engines
    return f"{engines}, {counted(unfinished, 'unfinished task')}{_functions(ledger)}"


def client_html(connection: Connection, dashboard_html: str = "") -> str:
    """Return a client's HTML: a summary, a table of engines, and a link to any dashboard."""
    if connection.is_closed:
        return html_table("Client", client_text(connection))
    rows = _engine_rows(connection.ledger, list(connection.ledger.engines))
    table = html_table("Client", client_text(connection), rows)
    return f"{table}<div>{dashboard_html or 'Dashboard: <code>rc.dashboard()</code>'}</div>"


def show_link(title: str, path: str | os.PathLike[str]) -> None:
    """In a notebook, display a link to the file at `path`, after the text `title`."""
    if is_notebook():
        name = os.path.expanduser(path)
        try:
            name = os.path.relpath(name)
            url = quote(with_slashes(name))
        except ValueError:  # it is on another drive of Windows
            url = Path(name).absolute().as_uri()
        link = f'<a href="{url}" target="_blank">{escape(name)}</a>'
        show_bundle({"text/plain": f"{title}: {name}", "text/html": f"{title}: {link}"}, "")


def view_text(
    kind: str, targets: int | str | Sequence[int] | None, options: Mapping[str, object]
) -> str:
    """Return the repr of a view, which names its engines: ``<DirectView [0,1]>``."""
    needs = _needs_text(options)
    if targets is None:
        return f"<{kind} engines{needs}>" if needs else f"<{kind} all engines>"
    text = str(targets).replace(" ", "")
    return f"<{kind} {text if len(text) <= 16 else text[:12] + '...]'}{needs}>"


def _needs_text(options: Mapping[str, object]) -> str:
    """Return the part of a view's repr that names the labels and resources it requires."""
    names = [name for name in ("labels", "resources") if options.get(name)]
    shown = ", ".join(f"{name}={_option_text(options[name])}" for name in names)
    return f" with {shown}" if shown else ""


def _option_text(value: object) -> str:
    return brief_repr(dict(value) if isinstance(value, Mapping) else value)


def view_html(
    kind: str,
    connection: Connection,
    targets: int | str | Sequence[int] | None,
    options: Mapping[str, object],
) -> str:
    """Return the HTML that a notebook shows for a view: its options and its engines."""
    ledger, engine_ids = connection.ledger, listed(connection, targets)
    text = f"of {counted(len(engine_ids), 'engine')}"
    if _needs_text(options):
        text = f"of those that qualify among {counted(len(engine_ids), 'engine')}"
    elif targets is None or isinstance(targets, str):
        text = f"of all engines, now {len(engine_ids)}"
    shown = [f", {name}={_option_text(value)}" for name, value in options.items()]
    return html_table(kind, text + "".join(shown), _engine_rows(ledger, engine_ids))


def _engine_rows(ledger: Ledger, engine_ids: Sequence[EngineId]) -> list[dict[str, object]]:
    present, waiting = ledger.engines, _unfinished_by_engine(ledger)
    rows: list[dict[str, object]] = []
    for engine_id in engine_ids:
        engine = present.get(engine_id) or ledger.past_engines.get(engine_id)
        row: dict[str, object] = {"engine": engine_id}
        if engine is not None:
            row |= {
                "host": engine.peer.host,
                "pid": engine.peer.pid,
                "host cores": engine.peer.core_count or "",
                "host memory": size_text(size) if (size := engine.peer.memory_bytes) else "",
                "labels": ", ".join(engine.labels),
                "resources": ", ".join(f"{k}={v:g}" for k, v in engine.resources.items()),
            }
        row["your direct tasks"] = waiting[engine_id] or ""
        if engine_id not in present:
            row["left"] = ledger.causes.get(engine_id, "no engine has this id")
        rows.append(row)
    return rows


def _unfinished_by_engine(ledger: Ledger) -> Counter[EngineId]:
    """Count this client's unfinished direct tasks per engine, for a notebook's table.

    Balanced tasks are left out, because only the controller knows where they run.
    """
    counts: Counter[EngineId] = Counter()
    for submission in ledger.live() if ledger.awaited else ():
        if submission.pending_count and submission.engine_ids is not None:
            places = zip(submission.engine_ids, submission.answers, strict=False)
            counts.update(engine_id for engine_id, answer in places if answer is None)
    return counts


def _functions(ledger: Ledger) -> str:
    """Return the functions of the unfinished tasks, as in ": 5 of fit, 2 of load"."""
    counts: Counter[str] = Counter()
    for submission in ledger.live():
        if submission.pending_count:
            counts[submission.name] += submission.pending_count
    shown = [f"{count} of {name}" for name, count in counts.most_common(FUNCTIONS_COUNT_MAX)]
    more = ["..."] if len(counts) > len(shown) else []
    return f": {', '.join(shown + more)}" if shown else ""


def earlier_clusters_text(profile_dir: Path, new_id: str, running: Mapping[str, int]) -> str:
    """Return the notice that earlier clusters keep running while another one starts.

    `running` has their numbers of engines by cluster id.
    """
    ordinal = "a second" if len(running) == 1 else "another"
    lines = [f"Starting {ordinal} cluster, with the id {new_id!r}."]
    for cluster_id, engine_count in running.items():
        name = f"Cluster {cluster_id!r}" if cluster_id else "The default cluster"
        which = f"{settings.profile_argument(profile_dir)}, cluster_id={cluster_id!r}"
        lines.append(
            f"{name} keeps running with {counted(engine_count, 'engine')}; stop it with"
            f" Cluster.from_file({which}).stop_cluster_sync()"
        )
    return "\n".join(lines) + "\n"


def live_table(connection: Connection, fallback: object) -> object:
    """Return a notebook widget with a table that updates itself, for `Client.widget`.

    Without anywidget, warn and return `fallback`.
    """
    connection.check_open()
    try:
        from parallelz.client.live_table import LiveTable
    except ModuleNotFoundError:
        warn_user(
            "the table does not change, because anywidget is not installed; for a live one:"
            " pip install anywidget",
            UsageWarning,
        )
        return fallback
    return LiveTable(connection)
