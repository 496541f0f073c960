"""What goes wrong because threads share the terminal, generators, items and streams."""

import contextlib
import io
import os
import random
import signal
import subprocess
import sys
import threading
import warnings
from functools import partial

import numpy as np
import pytest

import parallelz

TIMEOUT_S = 60

tmap = partial(parallelz.map, context="threads", progress=False, n=2)
timap = partial(parallelz.imap, context="threads", progress=False, n=2)

RUNS_PROGRAMS = r"""
import signal, subprocess, sys, time, parallelz
from parallelz.parallel_map.threads import programs
programs.CONFIRMATION_WAIT_S = 60
def interrupt_late(*_):
    time.sleep(0.2)
    raise KeyboardInterrupt
signal.signal(signal.SIGINT, interrupt_late)
def solve(case):
    script = r"import os, time; os.write(1, b'started\n'); time.sleep(30)" if case else ""
    subprocess.run([sys.executable, "-Sc", script], check=sys.argv[1] == "check")
    return case
try:
    parallelz.map(solve, range(9), n=2, context="threads", retries=2, progress=False)
except KeyboardInterrupt as error:
    print(error.results, *error.__notes__)
"""


@pytest.mark.process
@pytest.mark.slow
@pytest.mark.posix(reason="interrupts a process group")
@pytest.mark.parametrize("mode", ["check", "ignore"])
def test_programs_that_ctrl_c_ends_give_no_result_and_no_successor(mode):
    command = [sys.executable, "-c", RUNS_PROGRAMS, mode]
    options = {"stdout": subprocess.PIPE, "text": True, "start_new_session": True}
    with subprocess.Popen(command, **options) as program:
        try:
            assert [program.stdout.readline() for _ in range(2)] == ["started\n"] * 2
            os.killpg(program.pid, signal.SIGINT)
            said = program.communicate(timeout=TIMEOUT_S)[0]
        finally:
            program.kill()
    assert said.startswith("{0: 0} ")
    assert ("lack 2 items that returned after the interrupt (1, 2)" in said) == (
        mode == "ignore"
    )


@pytest.mark.parametrize("module", [random, np.random])
def test_a_seed_inside_tasks_gets_a_warning(module):
    def simulate(number):
        module.seed(number)
        return module.random()

    module.seed(99)
    with pytest.warns(parallelz.CorrectnessWarning, match=f"has used {module.__name__}"):
        tmap(simulate, range(4))


def test_draws_without_a_seed_get_no_warning():
    original = np.random.get_bit_generator()
    np.random.set_bit_generator(np.random.MT19937())
    try:
        with warnings.catch_warnings(action="error"):
            tmap(lambda _: random.random() + np.random.rand(), range(4))
    finally:
        np.random.set_bit_generator(original)


@pytest.mark.parametrize("pack", [lambda *both: both, lambda k, data: {"k": k, "data": data}])
def test_a_shared_member_of_items_gets_a_warning_only_if_it_changes(pack):
    def frames(step):
        buffer = np.zeros(4)
        for number in range(6):
            buffer += step
            yield pack(number, buffer)

    with warnings.catch_warnings(action="error"):
        [*timap(len, frames(0))]
    with pytest.warns(parallelz.CorrectnessWarning, match="Yield a copy"):
        [*timap(len, frames(1))]


def overlap(block, run=tmap):
    """Run two tasks, of which the first to enter the block is also the first to leave it."""
    first_in, second_in, first_out = (threading.Event() for _ in range(3))

    def quiet(is_second):
        if is_second:
            assert first_in.wait(TIMEOUT_S)
        with block():
            (second_in if is_second else first_in).set()
            assert (first_out if is_second else second_in).wait(TIMEOUT_S)
        first_out.set()

    return run(quiet, [False, True])


shared_filters = pytest.mark.skipif(
    getattr(sys.flags, "context_aware_warnings", 0), reason="needs the GIL: shared filters"
)


@shared_filters
@pytest.mark.parametrize("run", [tmap, timap])
def test_overlapping_filters_are_undone_except_those_of_an_import(monkeypatch, run):
    @contextlib.contextmanager
    def silence():
        with warnings.catch_warnings(action="ignore", category=UserWarning, record=True):
            monkeypatch.setitem(sys.modules, "a_new_library", sys)
            warnings.filterwarnings("ignore", "the library's own")
            warnings.simplefilter("ignore", parallelz.CorrectnessWarning)
            yield

    with warnings.catch_warnings(record=True, action="always") as said:
        before = warnings.filters.copy()
        [*overlap(silence, run)]
        after = warnings.filters.copy()
        warnings.warn("afterwards", stacklevel=1)
    assert (after[0][1].pattern, after[1:]) == ("the library's own", before)
    assert [str(each.message) for each in said] == ["afterwards"]


@shared_filters
def test_a_filter_that_lands_in_the_list_of_the_program_is_undone():
    def interleave(_):  # the steps of two threads
        first, second = warnings.catch_warnings(), warnings.catch_warnings()
        first.__enter__()
        with second:
            first.__exit__()
            warnings.simplefilter("ignore")

    before = warnings.filters.copy()
    tmap(interleave, [0])
    assert warnings.filters == before


@shared_filters
def test_a_filter_stays_if_tasks_open_no_block():
    """A set-up that runs once, such as an import, would not add it again for the next map."""
    tmap(partial(warnings.simplefilter, "error"), [BytesWarning])
    assert warnings.filters[0][2] is BytesWarning


@shared_filters
def test_a_filter_that_an_import_appends_stays_last(monkeypatch):
    @contextlib.contextmanager
    def importing():
        with warnings.catch_warnings():
            monkeypatch.setitem(sys.modules, "a_new_library", sys)
            warnings.filterwarnings("always", "the library's own", append=True)
            yield

    before = warnings.filters.copy()
    overlap(importing)
    assert warnings.filters[:-1] == before


@shared_filters
def test_imap_leaves_the_filters_and_blocks_of_the_program_alone():
    before = warnings.filters.copy()
    with warnings.catch_warnings(action="ignore"):
        begun_inside = timap(abs, [1, 2])
    assert ([*begun_inside], warnings.filters) == ([1, 2], before)
    begun_outside = timap(abs, [1, 2])
    with warnings.catch_warnings(record=True, action="always") as said:
        assert [*begun_outside] == [1, 2]
        warnings.warn("inside", stacklevel=1)
    assert len(said) == 1
    for _ in timap(abs, [1, 2]):
        warnings.simplefilter("ignore", BytesWarning)
    assert warnings.filters[0][2] is BytesWarning


@pytest.mark.parametrize("redirect", [contextlib.redirect_stdout, contextlib.redirect_stderr])
def test_overlapping_redirections_are_undone(redirect):
    before = sys.stdout, sys.stderr
    with pytest.warns(parallelz.CorrectnessWarning, match="left sys.std"):
        overlap(lambda: redirect(io.StringIO()))
    assert (sys.stdout, sys.stderr) == before


def test_the_loop_over_imap_keeps_its_own_redirection():
    results = timap(abs, range(3))
    with contextlib.redirect_stdout(io.StringIO()) as captured:
        print(*results)
    assert captured.getvalue() == "0 1 2\n"
