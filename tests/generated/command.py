"""Run generated programs with parallelz, and compare them with their plain loop. Needs Linux.

    python tests/generated --seeds 0:1000
    python tests/generated --seeds 17 --print
    python tests/generated --edits --seeds 0:30

A seed fails if its program differs without an earlier warning, raises an error, or hangs.
"""

from __future__ import annotations

import argparse
import contextlib
import functools
import signal
import sys
from collections import Counter
from collections.abc import Callable, Iterator

from generated.comparing import Verdict
from generated.edits import command as edits
from generated.edits.running import open_runner
from generated.exclusions import KNOWN_SEEDS
from generated.processes import open_workshop
from generated.runner import Case, Runner
from generated.shrinking import shrink
from generated.vocabulary import PRELUDE

PASSING = ("same", "warned", "known", "excluded", "refused")


def seeds_in(text: str) -> range:
    start, _, stop = text.partition(":")
    return range(int(start), int(stop) if stop else int(start) + 1)


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        prog="python tests/generated",
        description=__doc__,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    add = parser.add_argument
    add("--seeds", type=seeds_in, nargs="+", required=True, help="each is N or START:STOP")
    add("--edits", action="store_true", help="edit projects between their cached maps")
    add("--late", action="store_true", help="as --edits, but only tasks import the model")
    add("--print", action="store_true", help="print each whole program, with its prelude")
    add("--no-shrink", action="store_true", help="print failing programs as they are")
    add("--max-failures", type=int, default=3, help="stop after so many (default: 3)")
    return parser.parse_args()


def shrunk(runner: Runner, case: Case, verdict: Verdict) -> tuple[list[str], Verdict]:
    """Repeat a failure without what earlier seeds have left on the engine, and shrink it."""
    repeated = runner.verdict_on_new_engine(case)
    if repeated.word in PASSING:
        note = "It passed when it was repeated, so it depends on earlier seeds or on timing."
        return case.program, verdict._replace(detail=f"{verdict.detail}\n{note}")
    return shrink(case.program, repeated, runner.case_of, runner.verdict_on_new_engine)


def try_seed(runner: Runner, seed: int, arguments: argparse.Namespace) -> str:
    """Run the program of a seed, print what is notable, and return the word of its verdict."""
    case = runner.case_of_seed(seed)
    if arguments.print:
        print(f"# seed {seed}", PRELUDE, *case.program, "", sep="\n")
    verdict = runner.verdict(case)
    if seed in KNOWN_SEEDS and verdict.kind == KNOWN_SEEDS[seed].kind:
        verdict = verdict._replace(word="known")
    if verdict.word in PASSING:
        if verdict.word != "same":
            print(f"seed {seed}: {verdict.word}: {verdict.kind}", flush=True)
        return verdict.word

    print(f"FAILED seed {seed}: {verdict.word}: {verdict.kind}", flush=True)
    program, last = case.program[: verdict.step_count], verdict
    if verdict.word == "hang":  # each attempt to shrink it would take the whole time limit
        runner.workshop.restart_engine()
    elif not arguments.no_shrink:
        program, last = shrunk(runner, case, verdict)
    print(
        last.detail, "# after tests/generated/prelude.py:", *program, "", sep="\n", flush=True
    )
    return verdict.word


@contextlib.contextmanager
def open_trial(arguments: argparse.Namespace) -> Iterator[Callable[[int], str]]:
    """Yield the function that tries a seed, for the kind of program that was asked for."""
    if arguments.edits or arguments.late:
        with open_runner() as runner:
            yield functools.partial(edits.try_seed, runner, arguments=arguments)
    else:
        with open_workshop() as workshop:
            yield functools.partial(try_seed, Runner(workshop), arguments=arguments)


def main() -> int:
    arguments = parse_arguments()
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("terminated"))  # so that it cleans up
    counts: Counter[str] = Counter()
    failed = 0
    with open_trial(arguments) as trial:
        for seed in (seed for seeds in arguments.seeds for seed in seeds):
            word = trial(seed)
            counts[word] += 1
            failed += word not in PASSING
            if counts.total() % 100 == 0:
                print(f"{counts.total()} seeds have run", flush=True)
            if failed >= arguments.max_failures:
                break
    print(", ".join(f"{count} {word}" for word, count in counts.most_common()))
    print(f"{counts.total() - failed} passed, {failed} failed")
    return 1 if failed else 0
