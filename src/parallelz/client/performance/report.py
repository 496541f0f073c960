"""A report about a run: one self-contained HTML page, to send to a colleague."""

from __future__ import annotations

import heapq
import html
import importlib.metadata
import math
import os
import platform
import re
import sys
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping, Sequence
from datetime import datetime
from operator import attrgetter
from pathlib import Path

from parallelz.client.performance.files import file_for, html_page
from parallelz.client.performance.heatmap import FAILED_COLOR, OTHERS, colors_of, picture_of
from parallelz.client.performance.past_run import Chosen, PastRun, PastTask, read_run
from parallelz.client.results.html_table import table_of
from parallelz.client.wire.connection import Connection
from parallelz.client.wire.queries import Record
from parallelz.options.values import size_text
from parallelz.protocol.messages import EngineInfo
from parallelz.protocol.states import (
    ABORTED,
    DONE,
    FAILED,
    LOST,
    UNFINISHED,
    is_failure,
    state_of,
)
from parallelz.safe_strings import clip, counted, runtime_text, span_text
from parallelz.system.imports.installations import may_name_site_folder
from parallelz.system.python.packages import canonical_name, package_listing, versions_in

ROWS_COUNT_MAX = 50
SLOWEST_COUNT = 10
ERROR_LENGTH_MAX = 500
TICKS_COUNT_MAX = 8
TICK_STEPS_S = (1, 2, 5, 10, 15, 30, 60, 120, 300, 600, 900, 1800, 3600, 7200, 21600, 43200)
PICTURE_PX = 480  # its height, if there are many engines
NAMED_PX = 12  # lower rows have no room for the name of the engine

STYLE = """
h2{font-size:1.15rem;margin:2rem 0 .6rem}
.facts{display:flex;flex-wrap:wrap;gap:.4rem 2.4rem;margin:1.2rem 0}
.facts b{display:block;font-size:1.6rem;font-weight:600}.facts span{color:var(--soft)}
.run{display:grid;grid-template-columns:auto 1fr;column-gap:.6rem}
.names{display:flex;flex-direction:column;font-size:11px;color:var(--soft);text-align:right}
.names span{flex:1;display:flex;align-items:center;justify-content:end}
.run img{width:100%;image-rendering:pixelated;border:1px solid var(--line);
box-sizing:border-box}
.ticks{grid-column:2;position:relative;height:1.5em;font-size:12px;color:var(--soft)}
.ticks span{position:absolute;padding-left:3px;border-left:1px solid;white-space:nowrap}
.key{display:flex;flex-wrap:wrap;gap:.2rem 1.2rem;margin:.6rem 0}
.key i{display:inline-block;width:.8em;height:.8em;border-radius:2px;margin-right:.4em}
.wide{overflow-x:auto}table{border-collapse:collapse;font-size:.9rem}
th,td{padding:.25rem .8rem .25rem 0;border-bottom:1px solid var(--line);text-align:left;
vertical-align:top}th{color:var(--soft);font-weight:500}td{font-variant-numeric:tabular-nums}
td.text{white-space:pre-wrap;overflow-wrap:anywhere;min-width:18rem}"""
SHORT_S = 0.01  # tasks that are shorter on average cost more to send than to run
BUSY_MIN = 0.7  # with less, the engines are not the bottleneck
LAST_MIN_S = 0.1  # dividing a shorter task gains nothing
TAIL_MIN = 0.2  # of the whole time, in which most engines had nothing left to do
SENDING_MIN = 0.2  # of the running time

_ESCAPES = re.compile(r"\x1b\[[0-?]*[ -/]*[@-~]")
_ran_s = attrgetter("ran_s")


def write_report(
    run: PastRun,
    path: str | os.PathLike[str],
    engines: Iterable[EngineInfo] = (),
    *,
    is_own: bool = False,
) -> Path:
    """Write an HTML report about past tasks to a file, and return its path."""
    file = file_for(path, "report", ".html", ".htm")
    page = report_about(run, engines, is_own=is_own)
    file.write_text(page, encoding="utf-8", errors="backslashreplace")
    return file


def report_about(
    run: PastRun, engines: Iterable[EngineInfo] = (), *, is_own: bool = False
) -> str:
    """Return a self-contained HTML page about how the tasks of a past run performed.

    `is_own` says that this process submitted the tasks, so its imported packages are listed.
    """
    day = datetime.fromtimestamp(run.start_s).astimezone() if run.tasks else None
    empty = "No task is known to have run" if _lost_count(run) else "No task has run"
    title = f"Run of {day.day} {day:%B %Y, %H:%M %Z}" if day else empty
    return html_page(title, "".join(_parts(run, engines, is_own=is_own)), STYLE)


def _parts(run: PastRun, engines: Iterable[EngineInfo], *, is_own: bool) -> Iterable[str]:
    if run.is_truncated:
        yield (
            f"<p>This report covers only the latest {run.counts.total():,} tasks."
            " <code>ipclusterz timeline run.html</code> reports on all of them.</p>"
        )
    yield _facts(run)
    if lost_count := _lost_count(run):
        yield (
            f"<p>Of the failures, {lost_count:,} got lost with their cluster or controller."
            " They may have run, partly or to the end.</p>"
        )
    if run.tasks:
        found = "".join(f"<li>{html.escape(text)}</li>" for text in findings(run))
        yield f"<h2>What made it longer</h2><ul>{found}</ul>" if found else ""
        yield f"<h2>What ran when</h2>{_picture(run)}"
    if run.failures:
        yield f"<h2>Failures</h2>{_table(map(_failure_row, run.failures))}"
    if run.tasks:
        yield f"<h2>Functions</h2>{_table(_function_rows(run))}"
        slowest = heapq.nlargest(SLOWEST_COUNT, run.tasks, key=_ran_s)
        yield f"<h2>Longest tasks</h2>{_table(map(_task_row, slowest))}"
        yield f"<h2>Engines</h2>{_table(_engine_rows(run))}"
    yield f"<h2>Versions</h2>{_table(_version_rows(engines, is_own=is_own))}"


def _lost_count(run: PastRun) -> int:
    return sum(each["status"] == LOST for group in run.failures for each in group)


def _facts(run: PastRun) -> str:
    facts = {
        "tasks ran": f"{len(run.tasks):,}",
        "from first to last": span_text(run.end_s - run.start_s),
        "engines": f"{len(run.engines):,}",
        "of their time busy": f"{busy_share(run):.0%}",
        DONE: f"{run.counts[DONE]:,}",
        FAILED: f"{run.counts[FAILED]:,}",
    }
    facts |= {
        each: f"{run.counts[each]:,}" for each in (ABORTED, UNFINISHED) if run.counts[each]
    }
    shown = (
        f"<div><b>{value}</b><span>{html.escape(name)}</span></div>"
        for name, value in facts.items()
    )
    return f'<div class="facts">{"".join(shown)}</div>'


def _picture(run: PastRun) -> str:
    colors, engines = colors_of(run), run.engines
    row_px = max(min(PICTURE_PX // len(engines), 22), 1)
    has_hosts = len({engine.host for engine in engines}) > 1
    names = (
        html.escape(f"{each.host if has_hosts else 'engine'} {each.number}") for each in engines
    )
    column = "".join(f"<span>{name}</span>" for name in names) if row_px >= NAMED_PX else ""
    span_s = run.end_s - run.start_s
    ticks = (
        f'<span style="left:{at_s / span_s:.2%}">{text}</span>' for at_s, text in _ticks(span_s)
    )
    key = [*colors.items()]
    if len({task.function for task in run.tasks}) > len(colors):
        key.append(("other functions", OTHERS))
    if any(map(is_failure, {task.status for task in run.tasks})):
        key.append((FAILED, FAILED_COLOR))
    shown = (
        f'<span><i style="background:{color}"></i>{html.escape(name)}</span>'
        for name, color in key
    )
    return (
        f'<div class="run"><div class="names">{column}</div>'
        f'<img alt="What each engine ran" style="height:{row_px * len(engines)}px"'
        f' src="{picture_of(run, colors)}"><div class="ticks">{"".join(ticks)}</div></div>'
        f'<div class="key">{"".join(shown)}</div>'
    )


def _ticks(span_s: float) -> list[tuple[float, str]]:
    """Return the tick marks for the time axis of a report's timeline, `span_s` seconds long.

    Each is its offset in seconds and its label, such as ``(120, "2 min")``.
    """
    if span_s <= 0:
        return []
    least_s = span_s / TICKS_COUNT_MAX
    if least_s < 1:
        power = 10.0 ** math.floor(math.log10(least_s))
        step_s = next(n * power for n in (1, 2, 5, 10) if n * power >= least_s)
    else:
        days_s = math.ceil(least_s / 86400) * 86400
        step_s = next((each for each in TICK_STEPS_S if each >= least_s), days_s)
    units = ((3600, "h"), (60, "min"), (1, "s"))
    unit_s, unit = next((each for each in units if step_s >= each[0]), (0.001, "ms"))
    count = math.ceil(0.95 * span_s / step_s)  # the last label needs room on its right
    return [(n * step_s, f"{n * step_s / unit_s:g} {unit}") for n in range(count)]


def _function_rows(run: PastRun) -> Iterator[dict[str, object]]:
    groups: dict[str, list[PastTask]] = {}
    for task in run.tasks:
        groups.setdefault(task.function, []).append(task)
    total_s = {name: sum(map(run.busy_s, found)) for name, found in groups.items()}
    failed_counts = Counter(each["name"] or "?" for group in run.failures for each in group)
    for name in sorted(groups, key=lambda name: (-total_s[name], name)):
        found = groups[name]
        spans_s = sorted(map(_ran_s, found))
        waited_s = sum(task.started_s - task.submitted_s for task in found) / len(found)
        yield {
            "function": name,
            "tasks": f"{len(found):,}",
            "failed": f"{failed_counts[name]:,}",
            "total": span_text(total_s[name]),
            "median": runtime_text(spans_s[len(spans_s) // 2]),
            "longest": runtime_text(spans_s[-1]),
            "waited on average": span_text(waited_s),
            "arguments": size_text(sum(task.argument_bytes for task in found)),
            "results": size_text(sum(task.result_bytes for task in found)),
        }


def _failed(run: PastRun) -> list[PastTask]:
    return [task for task in run.tasks if is_failure(task.status)] if run.failures else []


def _task_row(task: PastTask) -> dict[str, object]:
    return {
        "task": task.id,
        "function": task.function,
        "label": task.label,
        "ran for": runtime_text(task.ran_s),
        "waited for": span_text(task.started_s - task.submitted_s),
        "engine": f"{task.engine.number} on {task.engine.host}",
        "state": state_of(task.status),
    }


def _failure_row(group: Sequence[Record]) -> dict[str, object]:
    example = group[0]
    error = (
        f"{example['ename']}: {example['evalue']}" if example["ename"] else example["status"]
    )
    return {
        "count": f"{len(group):,}",
        "function": example["name"] or "?",
        "error, for example": clip(str(error), ERROR_LENGTH_MAX),
        "in the task": example["msg_id"],
    }


def _engine_rows(run: PastRun) -> list[dict[str, object]]:
    present_s = {e: each.within_s(run.start_s, run.end_s) for e, each in run.engines.items()}
    spent = dict.fromkeys(run.engines, 0.0)
    counts = dict.fromkeys(run.engines, 0)
    for task in run.tasks:
        spent[task.engine] += run.busy_s(task)
        counts[task.engine] += 1
    return [
        {
            "engine": engine.number,
            "host": engine.host,
            "tasks": f"{counts[engine]:,}",
            "busy": f"{min(spent_s / present_s[engine], 1.0):.0%}" if present_s[engine] else "",
            "present for": span_text(present_s[engine]),
        }
        for engine, spent_s in spent.items()
    ]


def _version_rows(
    engines: Iterable[EngineInfo], *, is_own: bool
) -> Iterable[dict[str, object]]:
    """Yield the rows of a report's "Versions" table, which says what software was used."""
    pythons = sorted({engine.peer.python for engine in engines if engine.peer.python})
    machine = f"{platform.platform()}, {counted(os.cpu_count() or 1, 'core')}"
    yield {"what": "machine of the client", "version": machine}
    yield {"what": "parallelz", "version": sys.modules["parallelz"].__version__}
    yield {"what": "Python", "version": platform.python_version()}
    yield {"what": "Python of the engines", "version": ", ".join(pythons)}
    if is_own:
        yield {"what": "packages that the client has loaded", "version": _loaded_packages()}


def _loaded_packages() -> str:
    versions = versions_in(package_listing())
    loaded = [name for name, module in dict(sys.modules).items() if _is_package(name, module)]
    names = {*map(canonical_name, loaded)}
    # Such as sklearn. Finding its distribution means reading the list of files of each one.
    if others := [each for each in loaded if canonical_name(each) not in versions]:
        owners = importlib.metadata.packages_distributions()
        names |= {canonical_name(name) for each in others for name in owners.get(each, ())}
    return ", ".join(f"{name} {versions[name]}" for name in sorted(names & versions.keys()))


def _is_package(name: str, module: object) -> bool:
    """Return whether a module is public, at the top level, and from an installed package."""
    if "." in name or name.startswith("_"):
        return False
    return may_name_site_folder(str(getattr(module, "__spec__", None)))  # it shows its folder


def _plain(cell: object) -> object:
    """Remove the codes, such as colours, that a text has for terminals."""
    return _ESCAPES.sub("", cell) if isinstance(cell, str) else cell


def _table(rows: Iterable[Mapping[str, object]]) -> str:
    plain = [{title: _plain(cell) for title, cell in row.items()} for row in rows]
    table = table_of(plain, ROWS_COUNT_MAX, blanks=("", "0"))
    return f'<div class="wide">{table}</div>'


# -- why the run took as long as it did ------------------------------------------------


def busy_share(run: PastRun) -> float:
    """Return the fraction, from 0 to 1, of the engines' time that they spent running tasks.

    Each engine counts only while it was in the cluster during `run`.
    """
    whole_s = sum(each.within_s(run.start_s, run.end_s) for each in run.engines.values())
    return min(sum(map(run.busy_s, run.tasks)) / whole_s, 1.0) if whole_s else 0.0


def findings(run: PastRun) -> Iterator[str]:
    """Yield sentences for a performance report that say why a run took longer than necessary.

    `run` must have at least one task.
    """
    span_s, run_s = run.end_s - run.start_s, sum(map(_ran_s, run.tasks))
    mean_s = run_s / len(run.tasks)
    is_busy = busy_share(run) >= BUSY_MIN
    if mean_s < SHORT_S and not is_busy:
        yield (
            f"The tasks are short: {runtime_text(mean_s)} on average. A map with chunksize=100"
            " sends 100 calls as one task."
        )
    free_s, last = _tail(run)
    if run.end_s - free_s > TAIL_MIN * span_s:
        advice = "Divide it" if last.needs else "Submit such tasks first, or divide them"
        blame = (
            f" The last task, {last.label or last.function} ({last.id}), ran for"
            f" {span_text(last.ran_s)}. {advice}."
        )
        is_to_blame = last.ran_s > max(LAST_MIN_S, (run.end_s - free_s) / 2)
        yield (
            f"In the last {span_text(run.end_s - free_s)}, half of the engines had nothing left"
            f" to do.{blame if is_to_blame else ''}"
        )
    sending_s = sum(
        task.arrived_s - task.submitted_s + task.received_s - task.completed_s
        for task in run.tasks
        if task.argument_bytes + task.result_bytes > 2**20
    )
    if sending_s > SENDING_MIN * run_s:
        yield (
            "Sending large arguments and results took long compared with running the tasks."
            " Keep large data on the engines, or let the tasks read and write files."
        )
    failed_s = sum(map(_ran_s, _failed(run)))
    if failed_s > TAIL_MIN * run_s:
        yield f"{failed_s / run_s:.0%} of the time went into tasks that failed."


def _tail(run: PastRun) -> tuple[float, PastTask]:
    """Return when half of the engines had ended their last task, and the last task of all."""
    by_end = sorted(run.tasks, key=attrgetter("completed_s"))
    last = {task.engine: task.completed_s for task in by_end}
    # An engine that has left is not waiting for work.
    ends_s = sorted(
        last.get(e, run.start_s) for e, each in run.engines.items() if each.left_s >= run.end_s
    )
    return ends_s[(len(ends_s) - 1) // 2] if len(ends_s) > 1 else run.end_s, by_end[-1]


def write_client_report(
    connection: Connection, path: str | os.PathLike[str], tasks: Chosen
) -> Path:
    ledger = connection.ledger
    engines = [*ledger.engines.values(), *ledger.past_engines.values()]
    run = read_run(connection, tasks)
    return write_report(run, path, engines, is_own=True)
