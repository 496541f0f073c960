"""``ipclusterz cache``: lists or clears the results of calls with ``cache=``."""

from __future__ import annotations

import argparse
import json

from parallelz.cli import common
from parallelz.options.values import size_text
from parallelz.protocol.safe_strings import printable
from parallelz.store.result_cache import Cache


def cache(args: argparse.Namespace) -> int:
    """List or clear a cache."""
    chosen = Cache(args.dir)
    if args.action == "clear":
        freed = chosen.clear(args.function)
        if args.output == "json":
            print(json.dumps({"freed_bytes": freed}))
        else:
            print(f"Deleted {size_text(freed)} of cached results in {chosen.directory}")
        return common.DONE
    entries = [each for each in chosen.list() if args.function in (None, each.function)]
    if args.output == "json":
        rows = [each._asdict() | {"last_used": each.last_used.isoformat()} for each in entries]
        print(json.dumps(rows, indent=2))
        return common.DONE
    if entries:
        print(f"{'LAST USED':16}  {'RESULTS':>10}  {'SIZE':>8}  FUNCTION")
    for function, count, nbytes, used in entries:
        print(
            f"{used:%Y-%m-%d %H:%M}  {count:10,}  {size_text(nbytes):>8}  {printable(function)}"
        )
    total = size_text(sum(each.nbytes for each in entries))
    print(f"{total} in {chosen.directory}; the limit is {size_text(chosen.bytes_max)}")
    return common.DONE
