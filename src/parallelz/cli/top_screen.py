"""The text of ``ipclusterz top``, computed from two samples of a cluster.

It shows the second sample, and rates between both. This module does no I/O.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping, Sequence
from textwrap import TextWrapper

from parallelz.client.performance.sampling import Moment, Rates, rates_of
from parallelz.options.values import size_text
from parallelz.protocol.answers import EngineLoad, FailedTask, Overview, Progress, Queue
from parallelz.protocol.causes import Cause, cause_of, group_failures
from parallelz.protocol.states import call_name, queued_at, task_counts
from parallelz.safe_strings import counted, span_text

ENGINE_TITLE = "ENGINE"
TITLES = {  # titles and alignment of the columns
    ENGINE_TITLE: ">",
    "HOST": "<",
    "PID": ">",
    "STATE": "<",
    "CPU%": ">",
    "MEMORY": ">",
    "QUEUED": ">",
    "FINISHED": ">",
    "TASKS/S": ">",
    "FOR": ">",
    "RUNS": "<",
}
OPTIONAL = ("PID", "TASKS/S", "FINISHED", "HOST", "QUEUED", "STATE")
"""The columns that a narrow screen loses, in this order."""

RUNS_WIDTH_MIN = 28
NAME_WIDTH_MAX = 24
BAR_WIDTH = 10
PART_LINES_MAX = 5  # lines of each part but the engines, if the height is limited
UNKNOWN = "-"


def lines_of(
    before: Moment | None, now: Moment, height: int | None = None, width: int | None = None
) -> list[str]:
    """Return the screen of ``ipclusterz top`` as lines: engines, progress, queues, failures.

    `height` and `width` are the size of the screen; None means no limit.
    """
    overview, rates = now.overview, rates_of(before, now)
    part = None if height is None else min(max(height // 8, 2), PART_LINES_MAX)
    head = _wrapped(_head(overview, rates), width)
    parts = [
        *_part("PROGRESS", _progress_lines(overview), part, width),
        *_part("QUEUED AND WAITING", _waiting_lines(overview), part, width),
        *_part("LATEST FAILURES", _failure_lines(overview), part, width),
    ]
    room = None if height is None else max(height - len(head) - len(parts) - 1, 3)
    lines = [*head, "", *_engine_lines(now, rates, room, width), *parts]
    return [_printable(line) for line in lines[:height]]


def _head(overview: Overview, rates: Rates) -> list[str]:
    states = [each.state for each in overview.engines]
    engines = ", ".join(f"{states.count(s)} {s}" for s in dict.fromkeys(sorted(states)))
    counts = [f"{count:,} {state}" for state, count in task_counts(overview)._asdict().items()]
    rate = UNKNOWN if rates.tasks is None else _rate(rates.tasks)
    started = f"{overview.controller_pid} was {'re' * overview.is_restarted}started"
    lines = [
        f"{counted(len(states), 'engine')}{f': {engines}' if engines else ''}",
        f"{rate} tasks/s: {', '.join(counts[:3])}",
        f"since the controller {started}: {', '.join(counts[3:])}",
    ]
    if overview.is_restarted:
        lines.append("the progress lacks what had finished before that")
    if overview.trouble:
        lines.append(f"the history is not written: {overview.trouble}")
    return lines


def _engine_lines(now: Moment, rates: Rates, room: int | None, width: int | None) -> list[str]:
    engines = sorted(now.overview.engines, key=lambda each: each.engine_id)
    hidden_count = 0
    if room is not None and len(engines) > room - 1:
        kept = sorted(engines, key=lambda each: (each.state == "idle", each.engine_id))
        kept = kept[: max(room - 2, 0)]
        hidden_count = len(engines) - len(kept)
        engines = sorted(kept, key=lambda each: each.engine_id)
    rows = [dict(zip(TITLES, _engine_row(each, now, rates), strict=True)) for each in engines]
    titles = dict(TITLES)
    lines = _table(titles, rows)
    for title in OPTIONAL:
        if width is None or lines[0].index("RUNS") + RUNS_WIDTH_MIN <= width:
            break
        del titles[title]
        lines = _table(titles, rows)
    return [*lines, f"... and {hidden_count} more"] if hidden_count else lines


def _engine_row(each: EngineLoad, now: Moment, rates: Rates) -> list[str]:
    usage, rate = now.usage.get(each.engine_id), rates.by_engine.get(each.engine_id)
    cpu, memory = usage[:2] if usage else (None, None)
    return [
        str(each.engine_id),
        each.host,
        str(each.pid),
        each.state,
        UNKNOWN if cpu is None else f"{cpu:.0f}",
        UNKNOWN if memory is None else size_text(memory),
        f"{queued_at(each):,}",
        f"{each.ended_count:,}",
        UNKNOWN if rate is None else _rate(rate),
        span_text(each.for_s) if each.task else "",
        " ".join(filter(None, (each.function, each.task))),
    ]


def _progress_lines(overview: Overview) -> list[str]:
    """Return the progress bars of ``ipclusterz top``, such as "f  [###...] 3 of 10 done".

    Each unfinished map gets a line, and so does each function that has unfinished tasks outside
    those maps. Those with running tasks come first.
    """
    maps = [each for each in overview.maps if each.finished < each.total]
    in_maps: Counter[str] = Counter()
    for each in maps:
        in_maps[each.function] += each.total - each.finished
    functions = [f for f in overview.functions if f.total - f.finished > in_maps[f.function]]
    shown = sorted([*maps, *functions], key=lambda each: not each.running)
    names = [call_name(each.function, each.label)[:NAME_WIDTH_MAX] for each in shown]
    width = max(map(len, names), default=0)
    return [f"{name:{width}}  {_bar(each)}" for name, each in zip(names, shown, strict=True)]


def _bar(progress: Progress) -> str:
    filled = "#" * (BAR_WIDTH * progress.finished // progress.total)
    parts = [f"[{filled:.<{BAR_WIDTH}}] {progress.done:,} of {progress.total:,} done"]
    if progress.is_lazy:
        parts = [f"{progress.done:,} done of the {progress.total:,} read so far"]
    if progress.failed:
        parts.append(f"{progress.failed:,} failed")
    if progress.left_s is not None:
        parts.append(f"{span_text(progress.left_s)} left")
    return ", ".join(parts)


def _waiting_lines(overview: Overview) -> list[str]:
    lines = [_queue_line(queue) for queue in overview.queues]
    if overview.waiting_count:
        lines.append(f"{overview.waiting_count:,} waiting, for example {overview.awaited}")
    return lines


def _queue_line(queue: Queue) -> str:
    calls = f" of {queue.calls}" if queue.calls else ""
    why = f": {queue.why}" if queue.why else ""
    is_said = not queue.needs or queue.needs in queue.why
    needs = "" if is_said else f"for an engine that {queue.needs}, "
    who = queue.client or f"{queue.session_id}, who is away"
    return f"{queue.count:,}{calls}{why} ({needs}from {who})"


def _failure_lines(overview: Overview) -> list[str]:
    """Return the lines of ``ipclusterz top`` about recently failed tasks, the latest first.

    Failures with the same cause share one line, so that a repeated error does not push the
    others off the screen.
    """

    def cause(failed: FailedTask) -> Cause:
        error, _, message = failed.cause.partition(": ")
        return cause_of(failed.function, error, message)

    lines = []
    # The controller keeps only the latest failures.
    bound = "at least " if task_counts(overview).failed > len(overview.failures) else ""
    groups = group_failures(overview.failures, cause).values()
    for latest, *others in sorted(groups, key=lambda group: group[0].ago_s):
        where = "" if latest.engine_id is None else f" on engine {latest.engine_id}"
        more = f", and {bound}{len(others)} more" if others else ""
        what = " ".join(f"{latest.function} {latest.cause}".split())
        lines.append(f"{what} ({latest.task}{where}, {span_text(latest.ago_s)} ago{more})")
    return lines


def _part(
    title: str, entries: Sequence[str], count_max: int | None, width: int | None
) -> list[str]:
    """Return one section of the screen: an empty line, `title`, and the wrapped `entries`.

    Once there are `count_max` lines, further entries are left out.
    """
    lines: list[str] = []
    for place, entry in enumerate(entries):
        if count_max is not None and len(lines) >= count_max:
            title += f" ({place} of {len(entries)})"
            break
        lines += _wrapped([f"  {entry}"], width)
    return ["", title, *lines] if lines else []


def _wrapped(lines: Sequence[str], width: int | None) -> list[str]:
    if width is None or width < RUNS_WIDTH_MIN:
        return [*lines]
    wrapper = TextWrapper(width, subsequent_indent="    ", max_lines=2, placeholder=" ...")
    return [part for line in lines for part in wrapper.wrap(line)]


def _table(titles: Mapping[str, str], rows: Sequence[Mapping[str, str]]) -> list[str]:
    rows = [{title: title for title in titles}, *rows]
    widths = {title: max(len(row[title]) for row in rows) for title in titles}
    return [
        "  ".join(f"{row[t]:{align}{widths[t]}}" for t, align in titles.items()).rstrip()
        for row in rows
    ]


def _rate(per_s: float) -> str:
    return f"{per_s:,.0f}" if per_s >= 100 else f"{per_s:.1f}"


def _printable(line: str) -> str:
    """Replace control characters, so that users' strings cannot move the cursor."""
    return "".join(c if c.isprintable() else "?" for c in line)
