"""``ipclusterz --host``: runs a command on another host, and shows its output here."""

from __future__ import annotations

import argparse
import queue
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path
from typing import IO, Any

from parallelz.cli import common
from parallelz.system.processes import children
from parallelz.system.processes.commands import module_command
from parallelz.transport.login.multiplexer import in_thread
from parallelz.transport.login.script import Site
from parallelz.transport.login.visit import Visit


def run(args: argparse.Namespace) -> int:
    """Run an ``ipclusterz`` command on `args.host` through SSH; return its exit status."""
    site = Site.of(**common.site_arguments(args))
    parser = argparse.ArgumentParser(add_help=False)
    common.add_host_options(parser)
    argv = parser.parse_known_args(args.argv)[1]
    file = args.file if args.command == "timeline" else ""
    status = common.FAILED
    with Visit(site) as visit:
        for kind, content in visit.items(f"{__name__}:output_of", argv, file):
            if kind == "status":
                status = content
            elif kind == "file":
                Path(file).expanduser().write_bytes(content)
            else:
                common.say(content, end="", file=sys.stdout if kind == "out" else sys.stderr)
    return status


def output_of(argv: list[str], file: str) -> Iterator[tuple[str, Any]]:
    """Run ``ipclusterz`` with `argv` at the far end of an SSH login, and yield its output.

    The items are pairs: ``("out", line)``, ``("err", line)``, and then ``("status", code)``. If
    the command is to write a timeline to `file` on the user's computer, it writes a temporary
    file here, and ``("file", content)`` comes last.
    """
    if not file:
        yield from _run_here(argv)
        return
    with tempfile.TemporaryDirectory() as directory:
        copy = Path(directory, f"timeline{Path(file).suffix}")
        argv[argv.index(file, 1)] = str(copy)
        for kind, content in _run_here(argv):
            yield kind, content if kind == "status" else content.replace(str(copy), file)
        if copy.exists():
            yield "file", copy.read_bytes()


def _run_here(argv: list[str]) -> Iterator[tuple[str, Any]]:
    lines: queue.Queue[tuple[str, str] | None] = queue.Queue(maxsize=1)

    def read(kind: str, pipe: IO[bytes]) -> None:
        for line in pipe:
            lines.put((kind, line.decode(errors="replace")))
        lines.put(None)

    command = [*module_command("parallelz.cli.ipclusterz"), *argv]
    with children.start(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE) as process:
        readers = [
            in_thread(read, "out", process.stdout),
            in_thread(read, "err", process.stderr),
        ]
        for _ in readers:
            yield from iter(lines.get, None)
    yield "status", process.returncode
