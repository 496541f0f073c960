"""``ipclusterz``: start, inspect and stop clusters."""

from __future__ import annotations

import argparse
import importlib
import sys
from collections.abc import Callable, Sequence

from parallelz.cli import common, configured
from parallelz.launch.names import ClusterOptions
from parallelz.options.flags import add_flags, refusing
from parallelz.options.history import to_store
from parallelz.options.values import to_count, to_port, to_seconds

type Commands = "argparse._SubParsersAction[common.Parser]"

MODULES = {
    **{name: name for name in ("demo", "metrics", "top")},
    **dict.fromkeys(("adopt", "timeline"), "history"),
    **dict.fromkeys(("cache", "results"), "stored_results"),
    "dashboard": "watching",
}
"""The module of each subcommand that is not in `commands`."""

ALWAYS_HERE = ("start", "engines", "top", "dashboard", "metrics")
"""These pass --host to `Cluster` or `Client`. All others run on that host."""

DESCRIPTION = """\
Start, watch and stop clusters. A cluster is a controller and engines, which run your tasks.
"""

EPILOG = """\
example: start four engines on this host, and use them from Python; Ctrl-C stops them

  $ ipclusterz start -n 4

  >>> import parallelz
  >>> rc = parallelz.Client()
  >>> rc[:].map_sync(lambda x: x**2, range(8))
  [0, 1, 4, 9, 16, 25, 36, 49]

Run "ipclusterz demo" to see what parallelz can do, and "ipclusterz COMMAND --help" for help on
a command.
"""

# For each subcommand: its description and, after an empty line, what follows its options.
HELP = {
    "start": """\
Start a controller and engines. They run until Ctrl-C, or with --daemonize in the background
until "ipclusterz stop". If the controller dies, it is started again, and no task is lost.

example: start four engines in the background, look at them, and stop them

  $ ipclusterz start -n 4 --daemonize
  $ ipclusterz status
  $ ipclusterz stop

example: start 64 engines as Slurm jobs

  $ ipclusterz start --engines=slurm -n 64 --Slurm.queue=long --Slurm.walltime=4:00:00

exit status: 0 success, 1 failure, 2 wrong option, 10 a cluster with this id is already running
""",
    "stop": """\
Stop a cluster, even if another program has started it.

example: stop all clusters of the default profile

  $ ipclusterz stop --all

exit status: 0 success, 1 failure, 2 wrong option, 11 no such cluster is running
""",
    "status": """\
Show the processes of a cluster, and which engines answer.

example:

  $ ipclusterz status --cluster-id=big

exit status: 0 all of it runs, 1 a part of it does not, 2 wrong option, 11 no such cluster is
running
""",
    "list": """\
List the clusters of all profiles, or of one.

example: list them as JSON, for a script

  $ ipclusterz list -o json

exit status: 0 success, even if there are no clusters, 1 a cluster file cannot be read, 2 wrong
option
""",
    "engines": """\
Add engines to a running cluster. They run until Ctrl-C, or with --daemonize until the cluster
is stopped.

example: add two engines in the background

  $ ipclusterz engines -n 2 --daemonize

exit status: 0 success, 1 failure, for instance because no cluster is running, 2 wrong option
""",
    "clean": """\
Remove the files of clusters that were killed. The files of running clusters stay, and so do
files that cannot be read.

example: also remove the files of clusters on other hosts if this host cannot check them

  $ ipclusterz clean --force

exit status: 0 success, even if there was nothing to remove, 1 a cluster file cannot be read or
--force found a running cluster, 2 wrong option
""",
    "logs": """\
Show the last log lines of each process of a cluster.

example: show the last 100 lines of each log, and then new lines until Ctrl-C

  $ ipclusterz logs -n 100 --follow

exit status: 0 success, 1 there are no logs, 2 wrong option
""",
    "top": """\
Watch what a cluster is doing: engines, queues, tasks per second, errors.

Press q or Ctrl-C to end it. CPU% and MEMORY are shown only for engines on this host.

example: watch a cluster, or get its figures once as JSON, for a script

  $ ipclusterz top
  $ ipclusterz top --once -o json

exit status: 0 success, even if the cluster ended, 1 failure, 2 wrong option, 11 no such cluster
is running
""",
    "timeline": """\
Write what ran when to a file: a trace, or a report with a name that ends in .html.

https://ui.perfetto.dev and Chrome (chrome://tracing) open the trace, and any browser shows the
report. The cluster need not be running.

example: write a report about the run before the latest one

  $ ipclusterz timeline run.html --run 2

exit status: 0 success, 1 failure, 2 wrong option, 11 there is no such cluster and no history
""",
    "dashboard": """\
Show in a browser what a cluster does and did: engines, tasks, failures, logs. This also works
for past runs, while no cluster is running.

Ctrl-C ends it; the cluster goes on. Whoever knows the address can read all tasks and logs.

example: look at a cluster on a login node from your own computer

  $ ipclusterz dashboard --host me@login

exit status: 0 success, 1 failure, 2 wrong option, 11 there is no cluster and no history
""",
    "metrics": """\
Serve the metrics of a cluster to Prometheus, until Ctrl-C.

Only programs on this host can read them, unless you choose another address with --ip.

example: serve them at http://127.0.0.1:8791/metrics

  $ ipclusterz metrics

exit status: 0 success, even if the cluster ended, 1 failure, 2 wrong option, 11 no such cluster
is running
""",
    "create": """\
Make a profile, which is a directory for the files of your clusters. The new configuration files
explain each option. Existing files stay as they are.

example: make a profile, and start a cluster in it

  $ ipclusterz create -p mycluster
  $ ipclusterz start -p mycluster -n 4

exit status: 0 success, 1 failure, 2 wrong option
""",
    "adopt": """\
Sign your tasks that an earlier release recorded in PostgreSQL. Until then, their results do not
open, because anybody who can write to the database could have stored code there. Adopt them
only if you trust all those people.

example: adopt the tasks of the default profile's cluster on this host, and list other clusters

  $ ipclusterz adopt --store postgresql://db.example.org/lab

exit status: 0 success, even if there was nothing to sign, 1 failure, 2 wrong option
""",
    "cache": """\
List or clear the results that calls with cache=True have stored.

example: list them, delete those of the function simulate, or only one version

  $ ipclusterz cache
  $ ipclusterz cache clear --function simulate
  $ ipclusterz cache clear --version 5f0c2e91ab

exit status: 0 success, even if the cache is empty, 1 failure, 2 wrong option
""",
    "results": """\
List or delete the maps that were submitted with save_as.

example: list them with their progress, and delete one

  $ ipclusterz results
  $ ipclusterz results delete "night run"

exit status: 0 success, even if there are none, 1 failure, 2 wrong option
""",
    "demo": """\
Show what parallelz can do, by analysing Python's own library.

example: use two engines

  $ ipclusterz demo -n 2

exit status: 0 success, 1 failure, 2 wrong option
""",
}


def build_parser() -> common.Parser:
    parser = common.new_parser("ipclusterz", DESCRIPTION, EPILOG)
    configured.add_help_all(parser, "ipclusterz")
    commands = parser.add_subparsers(title="commands", metavar="COMMAND", required=True)

    command = _add(commands, "start")
    _add_engine_options(command)
    add_flags(
        command, ClusterOptions, ["controller", "n_max", "idle_timeout", "abandon_timeout"]
    )
    common.add_controller_options(command)

    command = _add(commands, "stop")
    command.add_argument(
        "-a", "--all", action="store_true", help="stop all clusters of the profile"
    )

    _add_output(_add(commands, "status"))
    _add_output(_add(commands, "list"))

    _add_top(commands)
    _add_dashboard(commands)

    command = _add(commands, "timeline")
    command.add_argument("file", metavar="FILE", help="where to write it")
    _add_count(command, "--run", text="which run of the cluster; 1 is the latest one", usual=1)

    _add_metrics(commands)
    _add_engine_options(_add(commands, "engines"))

    command = _add(commands, "clean")
    command.add_argument(
        "-f", "--force", action="store_true", help="also if their state is unknown"
    )

    command = _add(commands, "logs")
    _add_count(command, "-n", "--lines", text="how many lines of each log to show", usual=20)
    command.add_argument(
        "-f", "--follow", action="store_true", help="also show new lines, until Ctrl-C"
    )

    _add(commands, "create")

    _add_stored_results(commands)
    _add_adopt(commands)
    _add_demo(commands)
    return parser


def run(args: argparse.Namespace) -> int:
    """Run the subcommand of ``ipclusterz`` that `args` names; return its exit status."""
    is_elsewhere = any(
        getattr(args, name, None) is not None for name in ("host", "python", "setup")
    )
    if is_elsewhere and (
        args.command not in ALWAYS_HERE or getattr(args, "generate_config", False)
    ):
        from parallelz.cli import on_host

        return on_host.run(args)
    return function_of(args.command)(args)


def function_of(command: str) -> Callable[[argparse.Namespace], int]:
    """Import and return the function that implements a subcommand, such as "start".

    Only the chosen subcommand is imported, and only after parsing, so that ``--help`` and usage
    errors appear immediately.
    """
    module = MODULES.get(command, "commands")
    name = "list_clusters" if command == "list" else command
    return getattr(importlib.import_module(f"parallelz.cli.{module}"), name)  # type: ignore[no-any-return]


def main(argv: Sequence[str] | None = None) -> int:
    """Run the program ``ipclusterz``, which starts, inspects and stops clusters."""
    return configured.main(build_parser(), run, argv)


def _add(commands: Commands, name: str) -> common.Parser:
    description, _, epilog = HELP[name].partition("\n\n")
    command = commands.add_parser(
        name,
        help=description.partition(";")[0].partition(". ")[0].rstrip(".\n").replace("\n", " "),
        description=description,
        epilog=epilog,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    command.set_defaults(command=name, parser=command)
    if name not in ("cache", "demo", "results"):
        common.add_cluster_options(command)
    if name not in ("cache", "demo"):
        common.add_host_options(command)
    return command


def _add_stored_results(commands: Commands) -> None:
    cache = _add(commands, "cache")
    results = _add(commands, "results")
    for command, action in ((cache, "clear"), (results, "delete")):
        command.add_argument(
            "action",
            nargs="?",
            choices=("list", action),
            default="list",
            help="what to do (default: %(default)s)",
        )
        _add_output(command)
    cache.add_argument(
        "--dir",
        metavar="DIR",
        help="the directory that was given as cache= (default: IPython's)",
    )
    cache.add_argument("--function", metavar="NAME", help="only the results of this function")
    cache.add_argument(
        "--version", metavar="ID", help="only this version, as the list shows it"
    )
    results.add_argument("names", nargs="*", metavar="NAME", help="only these maps")


def _add_adopt(commands: Commands) -> None:
    command = _add(commands, "adopt")
    command.add_argument(
        "--store",
        type=refusing(to_store),
        metavar="URL",
        help="the database (default: History.store of the profile)",
    )
    command.add_argument(
        "--recorded-by",
        action="append",
        metavar="CLUSTER",
        help="whose tasks to sign, as HOST:PROFILE_DIR:ID; may be repeated (default: the"
        " cluster of this profile on this host)",
    )


def _add_count(
    command: common.Parser, *flags: str, text: str, usual: int | None = None
) -> None:
    shown = f"{text} (default: {usual or 'all'})"
    command.add_argument(
        *flags, type=refusing(to_count), default=usual, metavar="N", help=shown
    )


def _add_output(command: argparse.ArgumentParser, more_help: str = "") -> None:
    command.add_argument(
        "-o",
        "--output",
        choices=("text", "json"),
        default="text",
        help=f"text for people, json for programs (default: %(default)s){more_help}",
    )


def _add_top(commands: Commands) -> None:
    command = _add(commands, "top")
    command.add_argument(
        "--refresh",
        type=refusing(to_seconds),
        default=2.0,
        metavar="SECONDS",
        help="time between two updates (default: %(default)g)",
    )
    command.add_argument("--once", action="store_true", help="show the figures once, then end")
    _add_output(command, "; json implies --once")


def _add_dashboard(commands: Commands) -> None:
    command = _add(commands, "dashboard")
    command.add_argument(
        "--port",
        type=refusing(to_port),
        metavar="PORT",
        help="where to serve it (default: 8790, or any port if that is in use)",
    )
    command.add_argument(
        "--ip",
        default="127.0.0.1",
        metavar="ADDRESS",
        help="address to listen on; others than the default are not encrypted, so prefer an SSH"
        " tunnel (default: %(default)s)",
    )
    command.add_argument(
        "--host-name",
        action="append",
        default=[],
        metavar="NAME",
        help="a name of this host in the addresses of browsers, for instance of a proxy; may be"
        " repeated",
    )
    command.add_argument(
        "--token-file",
        metavar="FILE",
        help="keep the secret part of the address in this file, so that bookmarks and"
        " Prometheus still work after a restart; the file is created if it does not exist",
    )
    command.add_argument(
        "--no-browser", action="store_true", help="only print the address, open no browser"
    )


def _add_metrics(commands: Commands) -> None:
    command = _add(commands, "metrics")
    command.add_argument(
        "--port",
        type=refusing(to_port),
        default=8791,
        metavar="N",
        help="where to serve them; 0: any free port (default: %(default)s)",
    )
    command.add_argument(
        "--ip",
        default="127.0.0.1",
        metavar="IP",
        help="on which address (default: %(default)s)",
    )


def _add_demo(commands: Commands) -> None:
    command = _add(commands, "demo")
    _add_count(command, "-n", text="how many engines", usual=4)
    command.add_argument(
        "--output",
        metavar="DIR",
        help="directory for a picture and the database (default: ./parallelz-demo)",
    )
    _add_count(command, "--files", text="how many files of Python's library to analyse")


def _add_engine_options(command: argparse.ArgumentParser) -> None:
    add_flags(command, ClusterOptions, ["n", "engines"])
    command.add_argument(
        "--daemonize", action="store_true", help="run in the background, even after you log out"
    )
    common.add_engine_options(command)
    configured.add_options(command, "ipclusterz")


if __name__ == "__main__":
    sys.exit(main())
