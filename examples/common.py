"""What the examples share: their options, a cluster to work on, tables, pictures.

Apart from `mpi_ranks`, each example defines the functions that it sends to engines in its own
file.
"""

from __future__ import annotations

import argparse
import math
import os
import signal
import sys
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

from matplotlib.figure import Figure

import parallelz
from parallelz import AsyncResult, Client, Cluster, ParallelzError

FAILED, INTERRUPTED = 1, 128 + signal.SIGINT
REPEAT_S = 1.0  # signals within this time count as one
RESOLUTION_DPI = 130
THREAD_VARIABLES = ("OMP_NUM_THREADS", "OPENBLAS_NUM_THREADS", "MKL_NUM_THREADS")


class ExampleError(ParallelzError):
    """A result is not what it should be."""


def new_parser(text: str | None, *, output: str = "examples-output") -> argparse.ArgumentParser:
    """Return a parser that knows the options of all examples.

    Parameters
    ----------
    text
        The docstring of the example.
    output
        Default of ``--output``.
    """
    parser = argparse.ArgumentParser(
        description=text, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    where = parser.add_mutually_exclusive_group()
    where.add_argument(
        "--engines",
        type=positive,
        metavar="N",
        help="start a cluster with N engines, and stop it at the end (default: one per core)",
    )
    where.add_argument(
        "--profile", metavar="NAME", help="use the running cluster of this profile instead"
    )
    parser.add_argument(
        "--output",
        type=Path,
        default=Path(output),
        metavar="DIR",
        help="directory for pictures (default: %(default)s)",
    )
    return parser


def positive(text: str) -> int:
    """Return a number from an option; for argparse."""
    if not (text.isascii() and text.isdecimal() and int(text) > 0):
        raise argparse.ArgumentTypeError(f"must be a whole number, 1 or more, not {text!r}")
    return int(text)


@contextmanager
def connected(args: argparse.Namespace, **cluster: Any) -> Iterator[Client]:  # noqa: ANN401 - of `Cluster`
    """Connect to the cluster that the options name, or start one.

    A new cluster gets the arguments `cluster`, and leaves no files behind. On a cluster that
    was running before, unfinished tasks of the example are cancelled at the end.
    """
    if args.profile is None:
        with _own_cluster(args.engines, cluster) as rc:
            yield rc
        return
    with Client(profile=args.profile) as rc:
        rc.wait_for_engines(1, timeout=10)
        print(f"{len(rc)} engines", flush=True)
        try:
            yield rc
        finally:
            rc.cancel()


@contextmanager
def placed(args: argparse.Namespace) -> Iterator[None]:
    """Send `parallelz.map` to the running cluster of ``--profile``, if that is given."""
    if args.profile is None:
        yield
        return
    with connected(args) as rc, parallelz.using(rc):
        yield


@contextmanager
def _own_cluster(engine_count: int | None, options: dict[str, Any]) -> Iterator[Client]:
    # Otherwise each engine would use all cores for linear algebra and slow down the others.
    for name in THREAD_VARIABLES:
        os.environ.setdefault(name, "1")
    handler = signal.getsignal(signal.SIGINT)
    try:
        with (
            TemporaryDirectory(prefix="parallelz-example-") as directory,
            Cluster(n=engine_count, profile_dir=Path(directory, "profile"), **options) as rc,
        ):
            try:
                print(f"{len(rc)} engines", flush=True)
                yield rc
            finally:
                # A second Ctrl-C would interrupt what the first one has begun to stop.
                signal.signal(signal.SIGINT, lambda *_: None)
    finally:
        signal.signal(signal.SIGINT, handler)


def watch(result: AsyncResult) -> None:
    """Wait for a result, with a progress bar if this is a terminal."""
    if sys.stderr.isatty():
        result.wait_interactive()
    else:
        result.wait()


def check(what: str, ok: object) -> None:
    """Raise ExampleError, which says `what`, unless `ok` is true."""
    if not ok:
        raise ExampleError(f"wrong: {what}")


def mpi_ranks(rc: Client) -> list[int]:
    """Return the rank of each engine; raise ExampleError unless they are one MPI program."""

    def rank() -> int:
        from mpi4py import MPI

        return int(MPI.COMM_WORLD.Get_rank())

    # In turn: an engine that is no rank starts MPI now, and starts of Open MPI 4 can collide.
    ranks = [rc[engine_id].apply_sync(rank) for engine_id in rc.ids]
    if sorted(ranks) != list(range(len(ranks))):
        raise ExampleError(
            f"these {len(ranks)} engines are not the ranks of one MPI program: start them with"
            " `ipclusterz start --engines=mpi`"
        )
    return ranks


def print_table(columns: Sequence[str], rows: Sequence[Sequence[object]]) -> None:
    """Print rows under their names; numbers are aligned on the right, texts on the left."""
    texts = [[str(value) for value in row] for row in rows]
    widths = [
        max([len(name), *(len(row[place]) for row in texts)])
        for place, name in enumerate(columns)
    ]
    is_text = [
        all(isinstance(row[place], str) and not _is_number(row[place]) for row in rows)
        for place in range(len(columns))
    ]

    def line(values: Sequence[str]) -> str:
        cells = [
            value.ljust(width) if left else value.rjust(width)
            for value, width, left in zip(values, widths, is_text, strict=True)
        ]
        return "  ".join(cells).rstrip()

    print()
    print(line(columns))
    print("  ".join("-" * width for width in widths))
    for row in texts:
        print(line(row))


def _is_number(value: object) -> bool:
    """Return whether a text is a formatted number, such as ``"1,024"`` or ``"-"``."""
    return not str(value).strip("+-0123456789.,e%x ")


def save(figure: Figure, directory: Path, name: str) -> None:
    """Save a picture and say where it is."""
    directory.mkdir(parents=True, exist_ok=True)
    path = directory / name
    figure.savefig(path, dpi=RESOLUTION_DPI)
    print(f"\npicture: {path}")


def run(main: Callable[[], None]) -> None:
    """Run an example as a program.

    Ctrl-C, SIGTERM and errors of the cluster end it with a single line of text, and stop
    everything that it has started.
    """
    interrupted_s = -math.inf

    def interrupt(signum: int, frame: object) -> None:
        nonlocal interrupted_s
        # Wrappers such as `timeout` repeat a signal at once, which would skip the clean-up.
        if time.monotonic() - interrupted_s > REPEAT_S:
            interrupted_s = time.monotonic()
            raise KeyboardInterrupt

    signal.signal(signal.SIGINT, interrupt)
    signal.signal(signal.SIGTERM, interrupt)
    try:
        main()
    except KeyboardInterrupt:
        signal.signal(signal.SIGINT, signal.SIG_IGN)
        print("\ninterrupted; everything that it started has ended", file=sys.stderr)
        sys.exit(INTERRUPTED)
    except (ParallelzError, TimeoutError) as error:
        print(error, file=sys.stderr)
        sys.exit(FAILED)
