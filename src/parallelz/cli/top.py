"""``ipclusterz top``: shows continuously what a cluster is doing.

It uses curses from the standard library, which knows the type and size of the terminal and
restores it at the end. Without a terminal, or if that cannot move its cursor, it prints one
screen after another.
"""

from __future__ import annotations

import argparse
import contextlib
import curses
import json
import locale
import os
import shutil
import sys
import time
import warnings
from pathlib import Path

import msgspec

from parallelz import settings
from parallelz.cli import common
from parallelz.cli.top_screen import ENGINE_TITLE, lines_of
from parallelz.cli.watching import watching_client
from parallelz.client.client import Client
from parallelz.client.overview_poller import OverviewPoller
from parallelz.client.performance.sampling import NO_USAGE, Meter, Moment, rates_of
from parallelz.errors import ClusterError
from parallelz.launch import cluster_file
from parallelz.protocol.safe_strings import span_text

ANSWER_TIMEOUT_S = 0.5  # short, so that keys work while the controller is unreachable
FIRST_PERIOD_S = 0.5  # short, because rates need two samples
QUIT_KEYS = {ord("q"), ord("Q")}


class ClusterEnded(ClusterError):
    """The cluster has ended."""


class Sampler:
    """Keeps the last two samples of a cluster.

    Parameters
    ----------
    client
        A client of the cluster.
    path
        Its cluster file, which shows whether it exists while the controller does not answer.
    """

    def __init__(self, client: Client, path: Path) -> None:
        self._poller = OverviewPoller(client.connection)
        self._path = path
        self._meter = Meter()
        self.before: Moment | None = None
        self.now: Moment | None = None
        self.silent_since_s: float | None = None  # not None: the controller is unreachable

    def sample(self) -> None:
        """Take a new sample.

        Raises
        ------
        ClusterEnded
            If the cluster has ended.
        """
        asked_s = time.monotonic()
        try:
            # Drop the warning about an absent controller, because the screen shows that.
            with warnings.catch_warnings(action="ignore"):
                overview = self._poller.poll(ANSWER_TIMEOUT_S)
        except ClusterError as error:
            raise ClusterEnded(f"the cluster has ended: {error}") from error
        if overview is not None:
            self.silent_since_s = None
            usage = self._meter.measure(overview)
            self.before, self.now = self.now, Moment(time.monotonic(), overview, usage)
            return
        if self.silent_since_s is None:
            self.silent_since_s = asked_s
        facts = cluster_file.read(self._path)
        if facts is None or not facts.is_running:
            raise ClusterEnded("the cluster has ended: its processes are gone")

    def text(self, height: int | None = None, width: int | None = None) -> list[str]:
        """Return the lines to show on a screen of this size; None: no limit."""
        lines = []
        if self.silent_since_s is not None:
            away = span_text(time.monotonic() - self.silent_since_s)
            lines.append(f"waiting for the controller, which has not answered for {away}")
        if self.now is not None:
            room = None if height is None else max(height - len(lines), 0)
            lines += lines_of(self.before, self.now, room, width)
        return lines


def top(args: argparse.Namespace) -> int:
    """Show a cluster until the user quits or the cluster ends."""
    client = watching_client(args)
    if client is None:
        return common.ALREADY_STOPPED
    with client:
        path = settings.cluster_file(common.chosen_profile_dir(args), args.cluster_id)
        sampler = Sampler(client, path)
        if args.once or args.output == "json":
            _show_once(sampler, args)
            return common.DONE
        try:
            (_show_on_screen if _has_screen() else _show_as_texts)(sampler, args.refresh)
        except ClusterEnded as error:
            print(error, flush=True)
        except KeyboardInterrupt:
            pass  # the usual way to quit
    return common.DONE


def _show_once(sampler: Sampler, args: argparse.Namespace) -> None:
    sampler.sample()
    time.sleep(min(args.refresh, FIRST_PERIOD_S))  # rates need some time between samples
    sampler.sample()
    if sampler.now is None:
        raise TimeoutError(f"the controller does not answer within {2 * ANSWER_TIMEOUT_S:g} s")
    if args.output == "json":
        print(json.dumps(_as_dict(sampler.before, sampler.now), indent=1))
    else:
        print(_printed(sampler))


def _printed(sampler: Sampler) -> str:
    """Return the whole text, fitted to the width of the terminal if there is one."""
    width = shutil.get_terminal_size().columns if sys.stdout.isatty() else None
    return "\n".join(sampler.text(width=width))


def _as_dict(before: Moment | None, now: Moment) -> dict[str, object]:
    rates = rates_of(before, now)
    engines = [
        {
            **msgspec.to_builtins(each),
            "tasks_per_s": rates.by_engine.get(each.engine_id),
            **(now.usage.get(each.engine_id) or NO_USAGE)._asdict(),
        }
        for each in now.overview.engines
    ]
    overview = msgspec.to_builtins(now.overview)
    return {**overview, "tasks_per_s": rates.tasks, "engines": engines}


def _show_as_texts(sampler: Sampler, period_s: float) -> None:
    while True:
        sampler.sample()
        print(_printed(sampler), end="\n\n", flush=True)
        time.sleep(period_s if sampler.before else min(period_s, FIRST_PERIOD_S))


def _has_screen() -> bool:
    """Return whether there is a terminal whose cursor can be moved."""
    if not (sys.stdin.isatty() and sys.stdout.isatty()):
        return False
    try:
        curses.setupterm()
    except curses.error:
        return False
    return bool(curses.tigetstr("cup"))


def _show_on_screen(sampler: Sampler, period_s: float) -> None:
    locale.setlocale(locale.LC_ALL, "")  # curses uses it for encoding
    curses.wrapper(_draw_until_quit, sampler, period_s)


def _draw_until_quit(screen: curses.window, sampler: Sampler, period_s: float) -> None:
    curses.use_default_colors()
    with contextlib.suppress(curses.error):  # some terminals cannot hide it
        curses.curs_set(0)
    due_s = 0.0
    key = -1
    while key not in QUIT_KEYS:
        now_s = time.monotonic()
        if now_s >= due_s:
            sampler.sample()
            due_s = now_s + (period_s if sampler.before else min(period_s, FIRST_PERIOD_S))
        _draw(screen, sampler)
        screen.timeout(max(round(1000 * (due_s - time.monotonic())), 0))
        key = screen.getch()  # also returns when the size has changed


def _draw(screen: curses.window, sampler: Sampler) -> None:
    # Curses may miss the signal about a new size.
    size = os.get_terminal_size(sys.stdout.fileno())
    if all(size) and curses.is_term_resized(size.lines, size.columns):
        curses.resizeterm(size.lines, size.columns)
    height, width = screen.getmaxyx()
    screen.erase()
    for row, line in enumerate(sampler.text(height, width)):
        style = curses.A_REVERSE if line.startswith(ENGINE_TITLE) else curses.A_NORMAL
        screen.insstr(row, 0, line, style)  # cut long lines instead of wrapping them
    screen.refresh()
