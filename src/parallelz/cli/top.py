"""``ipclusterz top``: shows continuously what a cluster is doing.

It uses curses from the standard library, which knows the type and size of the terminal and
restores it at the end. Without curses, or a terminal that can move its cursor, it prints one
screen after another.
"""

from __future__ import annotations

import argparse
import contextlib
import json
import locale
import os
import shutil
import sys
import time
import warnings
from pathlib import Path

from parallelz import settings
from parallelz.cli import common
from parallelz.cli.top_screen import ENGINE_TITLE, lines_of
from parallelz.cli.watching import watching_client
from parallelz.client.client import Client
from parallelz.client.performance import sampling
from parallelz.client.performance.sampling import as_dict, end_text
from parallelz.errors import ClusterError
from parallelz.launch import cluster_file
from parallelz.safe_strings import span_text

try:
    import curses
except ImportError:  # as on Windows
    HAS_CURSES = False
else:
    HAS_CURSES = True


ANSWER_TIMEOUT_S = 0.5  # short, so that keys work while the controller is unreachable
FIRST_PERIOD_S = 0.5  # short, because rates need two samples
QUIT_KEYS = {ord("q"), ord("Q")}


class ClusterEnded(ClusterError):
    """Raised when the cluster that ``ipclusterz top`` shows has ended, so the display stops."""


class Sampler(sampling.Sampler):
    """Takes snapshots of a cluster's state for ``ipclusterz top``, and renders them.

    It also notices when the cluster has ended, so that the display does not wait forever for a
    controller that is gone.

    Parameters
    ----------
    path
        The cluster file, which shows whether the cluster still runs while the controller does
        not answer. None: the cluster is on another host, and the client learns of its end.
    """

    def __init__(self, client: Client, path: Path | None) -> None:
        super().__init__(client.connection)
        self._path = path

    def refresh(self) -> None:
        """Ask the controller for a new snapshot, for the next screen of ``top``.

        Raise ClusterEnded if the cluster has ended.
        """
        try:
            # Drop the warning about an absent controller, because the screen shows that.
            with warnings.catch_warnings(action="ignore"):
                now = self.sample(ANSWER_TIMEOUT_S)
        except ClusterError as error:
            raise ClusterEnded(end_text(error)) from error
        if now is None and self._path and cluster_file.read_if_running(self._path) is None:
            raise ClusterEnded("the cluster has ended: its processes are gone")

    def text(self, height: int | None = None, width: int | None = None) -> list[str]:
        """Return the latest snapshot of the cluster as the lines of ``ipclusterz top``.

        `height` and `width` are the size of the screen; None means no limit.
        """
        lines = []
        if self.silent_s:
            away = span_text(self.silent_s)
            lines.append(f"waiting for the controller, which has not answered for {away}")
        if self.now is not None:
            room = None if height is None else max(height - len(lines), 0)
            lines += lines_of(self.before, self.now, room, width)
        return lines


def top(args: argparse.Namespace) -> int:
    """Run ``ipclusterz top``: show a cluster's engines, queues and failures live."""
    with watching_client(args) as client:
        path = settings.cluster_file(common.chosen_profile_dir(args), args.cluster_id)
        sampler = Sampler(client, None if args.host else path)
        if args.once or args.output == "json":
            _show_once(sampler, args)
            return common.DONE
        try:
            if _has_screen():
                locale.setlocale(locale.LC_ALL, "")  # curses uses it for encoding
                curses.wrapper(_draw_until_quit, sampler, args.refresh)
            else:
                _show_as_texts(sampler, args.refresh)
        except ClusterEnded as error:
            print(error, flush=True)
        except KeyboardInterrupt:
            pass  # the usual way to quit
    return common.DONE


def _show_once(sampler: Sampler, args: argparse.Namespace) -> None:
    sampler.refresh()
    time.sleep(min(args.refresh, FIRST_PERIOD_S))  # rates need some time between samples
    sampler.refresh()
    if sampler.now is None:
        raise TimeoutError(f"the controller does not answer within {2 * ANSWER_TIMEOUT_S:g} s")
    if args.output == "json":
        print(json.dumps(as_dict(sampler.before, sampler.now), indent=1))
    else:
        print(_printed(sampler))


def _printed(sampler: Sampler) -> str:
    """Return the latest snapshot of ``ipclusterz top`` as one string, for `print`."""
    width = shutil.get_terminal_size().columns if sys.stdout.isatty() else None
    return "\n".join(sampler.text(width=width))


def _show_as_texts(sampler: Sampler, period_s: float) -> None:
    while True:
        sampler.refresh()
        print(_printed(sampler), end="\n\n", flush=True)
        time.sleep(period_s if sampler.before else min(period_s, FIRST_PERIOD_S))


def _has_screen() -> bool:
    """Return whether there is a terminal on which curses can move the cursor."""
    if not (HAS_CURSES and sys.stdin.isatty() and sys.stdout.isatty()):
        return False
    try:
        curses.setupterm()
    except curses.error:
        return False
    return bool(curses.tigetstr("cup"))


def _draw_until_quit(screen: curses.window, sampler: Sampler, period_s: float) -> None:
    curses.use_default_colors()
    with contextlib.suppress(curses.error):  # some terminals cannot hide it
        curses.curs_set(0)
    due_s = 0.0
    key = -1
    while key not in QUIT_KEYS:
        now_s = time.monotonic()
        if now_s >= due_s:
            sampler.refresh()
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
