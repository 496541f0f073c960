"""A scheduler or worker of dask."""

from __future__ import annotations

import asyncio
import os
import pickle
from collections.abc import Callable
from typing import Any

from parallelz.sidecars.program import Given, run
from parallelz.system.machine.cores import thread_variables, usable_core_count
from parallelz.system.processes.commands import import_from_working_directory


def with_addresses(options: dict[str, Any], kind: str, ip: str) -> dict[str, Any]:
    """Add where a scheduler or worker listens, unless the user's `options` say so.

    Its web pages have no password, so other hosts must not reach them.
    """
    host = {} if "interface" in options else {"host": ip}
    port = 8787 if kind == "Scheduler" else 0  # dask's usual ones
    return {**host, "dashboard_address": f"127.0.0.1:{port}", **options}


async def serve(given: Given, answer: Callable[[str], None]) -> None:
    """Run a dask scheduler or worker until it exits, or until standard input closes.

    By default, a worker gets one engine's share of the host's cores and memory.
    """
    os.environ.update(thread_variables(1, {}))  # dask's own threads use all cores
    import dask
    import distributed

    import_from_working_directory()
    kind: str
    options: dict[str, Any]
    kind, engine_count, options = pickle.loads(given.options)
    options = with_addresses(options, kind, given.ip)
    if kind != "Scheduler":
        options.setdefault("nthreads", max(usable_core_count() // engine_count, 1))
        # dask would divide by the cores of this process, which MPI may have bound to one.
        share = distributed.system.MEMORY_LIMIT // engine_count
        options.setdefault("memory_limit", given.memory_limit or share)
    if not dask.config.get("temporary-directory", None):
        dask.config.set({"temporary-directory": given.directory})
    must_end = asyncio.Event()
    asyncio.get_running_loop().add_reader(0, must_end.set)
    async with getattr(distributed, kind)(**options) as server:
        answer(server.address)
        ends = [asyncio.create_task(each) for each in (server.finished(), must_end.wait())]
        await asyncio.wait(ends, return_when=asyncio.FIRST_COMPLETED)


if __name__ == "__main__":
    run(lambda given, answer: asyncio.run(serve(given, answer)))
