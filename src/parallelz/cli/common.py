"""Arguments and error messages that all commands share."""

from __future__ import annotations

import argparse
import atexit
import gc
import signal
import sys
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any, NoReturn, TextIO

from parallelz import settings
from parallelz.compat.former_names import advice_on
from parallelz.controller import options as controller_options
from parallelz.engine.options import EngineOptions
from parallelz.errors import ClusterError, ParallelzError
from parallelz.launch.config.sections import MisusedOption, keywords
from parallelz.options.flags import add_flags, refusing
from parallelz.options.history import POSTGRESQL, is_postgresql, to_store
from parallelz.options.values import nearest
from parallelz.protocol.safe_strings import printable
from parallelz.system.output import streams
from parallelz.system.processes.own_process import quoted_for_user
from parallelz.system.processes.process_signals import HANG_UP, receive_signals

DONE, FAILED, MISUSED, ALREADY_STARTED, ALREADY_STOPPED = 0, 1, 2, 10, 11
INTERRUPTED = 128 + signal.SIGINT
UNREAD = 128 + 13  # the status after SIGPIPE, which Windows lacks


class NothingThere(ParallelzError):
    """The cluster that a command should show is not running."""


class Parser(argparse.ArgumentParser):
    """A parser whose errors are single lines."""

    def error(self, message: str) -> NoReturn:
        """Print what is wrong and how to get help, then exit."""
        self.exit(MISUSED, f"{self.prog}: {message} (see {self.prog} --help)\n")

    def refuse(self, unknown: Sequence[str]) -> NoReturn:
        """Print the likely names of misspelt options, then exit."""
        options = [each for each in self._option_string_actions if each.startswith("--")]
        name = unknown[0].partition("=")[0]
        hint = nearest(name, options) if name.startswith("--") else ""
        near = hint if hint.startswith("did you mean") else ""
        advice = advice_on(name) or near
        self.error(f"does not know {' '.join(unknown)}{advice and f'; {advice}'}")

    def _check_value(self, action: argparse.Action, value: object) -> None:
        if action.choices is not None and value not in action.choices:
            hint = nearest(str(value), list(action.choices))
            raise argparse.ArgumentError(action, f"there is no {value!r}; {hint}")


def new_parser(prog: str, description: str, epilog: str) -> Parser:
    """Return a parser that does not rewrap help text, with the option ``--version``."""
    parser = Parser(
        prog=prog,
        description=description,
        epilog=epilog,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument(
        "--version", action=_ShowVersion, nargs=0, help="show the version and exit"
    )
    return parser


def add_cluster_options(parser: argparse.ArgumentParser) -> None:
    """Add the options that select a cluster."""
    group = parser.add_argument_group("which cluster")
    profile = group.add_mutually_exclusive_group()
    profile.add_argument(
        "-p",
        "--profile",
        type=refusing(settings.to_profile),
        metavar="NAME",
        help="IPython profile of the cluster (default: default)",
    )
    profile.add_argument(
        "--profile-dir", metavar="DIR", help="directory to use in place of a profile"
    )
    group.add_argument(
        "--cluster-id",
        type=refusing(settings.to_cluster_id),
        metavar="ID",
        default="",
        help="id of the cluster, if there are several in one profile (default: none)",
    )


def add_host_options(parser: argparse.ArgumentParser) -> None:
    """Add the options for a cluster on another host."""
    group = parser.add_argument_group("on another host", "see docs/laptop.md")
    group.add_argument(
        "--host", metavar="[USER@]HOST", help="log in there with ssh (default: this host)"
    )
    usual = "(only start needs it)"
    group.add_argument("--python", metavar="PATH", help=f"Python interpreter there {usual}")
    group.add_argument(
        "--setup", metavar="LINES", help=f"lines for a login shell to run first {usual}"
    )


def add_controller_options(parser: argparse.ArgumentParser) -> None:
    """Add the options of a controller."""
    group = parser.add_argument_group("the controller")
    for section in controller_options.SECTIONS.values():
        add_flags(group, section)
    group.add_argument(
        "--database",
        type=refusing(to_store),
        metavar="URL",
        help="the same as --store for the URL of a PostgreSQL database",
    )


def add_engine_options(parser: argparse.ArgumentParser) -> None:
    """Add the options of all engines of a set."""
    add_flags(parser.add_argument_group("the engines"), EngineOptions)


def arguments(args: argparse.Namespace) -> dict[str, Any]:
    """Return the options that are also arguments of `Cluster`. None means not given."""
    given = {name: each for name, each in vars(args).items() if name in keywords()}
    if getattr(args, "database", None) is not None:
        if args.store not in (None, POSTGRESQL) or not is_postgresql(args.database):
            raise ClusterError(f"--database is the URL of a database of --store {POSTGRESQL}")
        given["store"] = args.database
    return given


def chosen_profile_dir(args: argparse.Namespace) -> Path:
    """Return the profile directory that the options select."""
    return settings.profile_dir(args.profile, args.profile_dir)


def cluster_choice(args: argparse.Namespace) -> dict[str, str]:
    """Return the given options that select a cluster, as arguments of `Client`."""
    names = ("host", "profile", "profile_dir", "cluster_id")
    return {name: getattr(args, name) for name in names if getattr(args, name, None)}


def site_arguments(args: argparse.Namespace) -> dict[str, Any]:
    """Return all options that say where a cluster is, as arguments of `Cluster` or `Client`."""
    names = ("host", "python", "setup", "profile", "profile_dir", "cluster_id")
    return {name: getattr(args, name, None) for name in names}


def same_cluster(args: argparse.Namespace) -> str:
    """Return the flags with which another command selects the same cluster as `args`.

    For example, ``" --profile=big"`` can be appended to a hint such as "ipclusterz stop".
    """
    given = cluster_choice(args)
    flags = (f"--{name.replace('_', '-')}={text}" for name, text in given.items())
    return "".join(f" {quoted_for_user(flag)}" for flag in flags)


def end_on_signals() -> None:
    """Make SIGTERM and a closed terminal behave like Ctrl-C.

    They then raise KeyboardInterrupt, so that the command can clean up, for example stop its
    cluster, before it exits.
    """
    for signum in (signal.SIGTERM, HANG_UP):
        signal.signal(signum, signal.default_int_handler)
    receive_signals()


def ignore_signals() -> None:
    """Ignore further signals while the cluster is stopping, which takes a few seconds."""
    for signum in (signal.SIGINT, signal.SIGTERM, HANG_UP):
        signal.signal(signum, signal.SIG_IGN)


def say(text: str = "", *, end: str = "\n", file: TextIO | None = None) -> None:
    """Print and flush, escaping control characters, which names and logs may contain."""
    print(printable(text), end=end, file=file, flush=True)


def run_command(
    prog: str, run: Callable[[argparse.Namespace], int], args: argparse.Namespace
) -> int:
    """Run a command, print its error if there is one, and return the exit status."""
    atexit.register(gc.freeze)  # the last collection would take a tenth of a short command
    try:
        settings.check_system()
        status = run(args)
        sys.stdout.flush()
        return status
    except (ParallelzError, TimeoutError, OSError) as error:
        if isinstance(error, BrokenPipeError) and not streams.has_reader():
            streams.redirect(sys.stdout.fileno())  # also for the buffer at the end of Python
            return UNREAD
        say(f"{prog}: {error}", file=sys.stderr)
        if isinstance(error, NothingThere):
            return ALREADY_STOPPED
        return MISUSED if isinstance(error, MisusedOption) else FAILED
    except KeyboardInterrupt:
        return INTERRUPTED


class _ShowVersion(argparse.Action):
    def __call__(self, parser: argparse.ArgumentParser, *_: object) -> None:
        # Imported only when needed, because it takes as long as the rest of the command.
        from importlib.metadata import version

        print(f"parallelz {version('parallelz')}")
        parser.exit()
