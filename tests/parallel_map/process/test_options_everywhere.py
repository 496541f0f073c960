"""Each kind of worker honours each option of `map` and `imap`, or says that it does not.

A new option fails here until it has a row: a function with the decorator `row`.
"""

import asyncio
import contextlib
import inspect
import os
import sys
import threading
import time
import typing
from functools import partial

import numpy as np
import pytest

import parallelz
from parallelz.client.views.balanced import LoadBalancedView
from parallelz.client.views.flags import flags_of
from parallelz.parallel_map import map_call
from parallelz.parallel_map.bare.choice import SWITCH_VARIABLE
from parallelz.parallel_map.cluster.providers.kept_cluster import keeper

pytestmark = pytest.mark.process

FORKS = [pytest.mark.forks, pytest.mark.linux(reason="only Linux forks the program")]
KINDS = [
    pytest.param("bare forks", marks=FORKS),
    pytest.param("forked cluster", marks=FORKS),
    "new cluster",
    "kept cluster",
    "using",
    "threads",
]

SCHEDULING = {
    "cores": 1,
    "labels": ("gpu",),
    "max_running": 1,
    "memory": 10**9,
    "priority": 3,
    "resources": {"licence": 1},
    "tags": {"night": 1},
}

REFUSED_BY_THREADS = {
    **dict.fromkeys(SCHEDULING, 'Leave out context="threads"'),
    "cluster_options": 'Leave out context="threads"',
    "max_running": "pass n",
    "max_runtime": "a timeout of its own",
}
"""The advice that the error gives for each."""

ROWS = {}
OF_IMAP = {("ordered",), ("max_outstanding",)}


def row(*options):
    def register(probe):
        ROWS[options], probe.options = probe, options
        return probe

    return register


class Workers:
    """Runs maps on one kind of worker."""

    def __init__(self, kind, method):
        self.kind, self.method = kind, method
        self.options = {"n": 1, "progress": False}
        if kind in ("new cluster", "kept cluster"):
            self.options["context"] = "spawn"
        elif kind == "threads":
            self.options |= {"context": "threads", "n": 2}

    def __call__(self, f, *sequences, **options):
        return list(getattr(parallelz, self.method)(f, *sequences, **self.options | options))


@pytest.fixture
def run(kind, method, monkeypatch, rc):
    monkeypatch.setenv(SWITCH_VARIABLE, "1" if kind == "forked cluster" else "")
    monkeypatch.setattr(type(keeper), "wants", lambda *_: kind == "kept cluster")
    is_block = kind == "using"
    with parallelz.using(rc) if is_block else contextlib.nullcontext():
        yield Workers(kind, method)


@row("n")
def count_of_workers(run, tmp_path, **_):
    def alone(_):
        (tmp_path / "busy").mkdir()  # which fails while another item runs
        time.sleep(0.05)
        (tmp_path / "busy").rmdir()

    assert run(alone, range(4), n=1) == [None] * 4


@row("seed", "progress", "label", "strict", "return_exceptions")
def options_without_a_cluster(run, capsys, **_):
    first, error = run(
        lambda x, _: parallelz.rng().random() / x,
        [1, 0],
        "abc",
        seed=5,
        progress=True,
        label="stars",
        strict=False,
        return_exceptions=True,
    )
    assert first == np.random.default_rng(np.random.SeedSequence(5).spawn(1)[0]).random()
    assert isinstance(error, ZeroDivisionError)
    assert "stars: 100%" in capsys.readouterr().err
    with pytest.raises(ValueError, match="different lengths"):
        run(pow, [1, 2], [1], strict=True)


@row("chunksize")
def chunks(run, **_):
    if run.kind == "threads":  # they send nothing, so chunks would save nothing
        assert run(abs, [-1, -2, -3], chunksize=2) == [1, 2, 3]
        return

    async def count_neighbours(_):
        return len(asyncio.all_tasks())

    assert run(count_neighbours, range(3), chunksize=3)[0] == 3


@row("copy")
def shared_data(run, **_):
    def count(seen, item):
        seen.append(item)
        return len(seen)

    assert max(run(partial(count, []), range(3), copy=False)) > 1


@row("retries", "retry_delay")
def second_attempt(run, tmp_path, **_):
    def flaky(path):
        if not path.exists():
            path.write_text(repr(time.time()))
            raise ConnectionError
        return time.time() - float(path.read_text())

    assert run(flaky, [tmp_path / "first"], retries=1, retry_delay=0.2)[0] >= 0.18


@row("max_runtime")
def time_limit(run, **_):
    with pytest.raises(parallelz.TaskTimeout):
        run(time.sleep, [60], max_runtime=0.1)


@row("cache")
def stored_results(run, tmp_path, **_):
    first, second = (run(lambda _: os.urandom(8), [0], cache=tmp_path) for _ in range(2))
    assert first == second


@row("compute", "accept")
def only_a_look(run, tmp_path, **_):
    if run.method == "imap":
        with pytest.raises(TypeError, match=r"Only parallelz\.map"):
            run(abs, [1], compute=False)
        return
    run(abs, [-1], cache=tmp_path)
    assert parallelz.map(abs, [-2, -1], cache=tmp_path, compute=False, **run.options) == {1: 1}


@row("check")
def second_opinion(run, **_):
    if run.method == "imap":
        with pytest.raises(TypeError, match=r"Only parallelz\.map"):
            run(abs, [1], check=True)
        return
    program = os.getpid(), threading.get_ident()
    with pytest.warns(parallelz.CorrectnessWarning, match="differs from a plain call"):
        run(lambda _: (os.getpid(), threading.get_ident()) == program, [0], check=True, seed=1)


@row("ordered")
def as_they_finish(run, tmp_path, **_):
    if run.method == "map":
        with pytest.raises(TypeError, match=r"use parallelz\.imap"):
            run(abs, [1], ordered=False)
        return

    def wait_for(name):
        while name and not (tmp_path / name).exists():
            time.sleep(0.01)
        return name

    options = run.options | {"n": 2}
    with parallelz.imap(wait_for, ["gate", ""], ordered=False, **options) as results:
        assert next(results) == ""
        (tmp_path / "gate").touch()
        assert next(results) == "gate"


@row("max_outstanding")
def read_ahead(run, **_):
    if run.method == "map":
        with pytest.raises(TypeError, match=r"Only parallelz\.imap"):
            run(abs, [1], max_outstanding=1)
        return
    items = iter(range(9))
    with parallelz.imap(abs, items, max_outstanding=1, **run.options) as results:
        assert next(results) == 0
        assert next(items) == 1


@row("context")
def new_processes(run, monkeypatch, **_):
    monkeypatch.setattr(sys, "is_inherited", True, raising=False)
    assert run(lambda _: hasattr(sys, "is_inherited"), [0], context="spawn") == [False]
    inherits = [
        run(lambda _: hasattr(sys, "is_inherited"), [0], context=k) for k in (None, "script")
    ]
    assert inherits[0] == inherits[1]  # outside a kernel
    assert run(lambda _: os.getpid(), [0], context="threads") == [os.getpid()]
    if run.kind == "using":
        with pytest.warns(parallelz.UsageWarning, match='context="fork" has no effect'):
            run(abs, [1], context="fork")


@row("cluster_options")
def own_cluster(run, **_):
    options = {"threads": 3, "engines": "local"}
    assert run(lambda _: os.environ["OMP_NUM_THREADS"], [0], cluster_options=options) == ["3"]


@row(*SCHEDULING)
def options_for_the_scheduler(run, monkeypatch, **_):
    """The tests of views show what these do, so it is enough that the view gets them."""

    def reveal(view, *_, **__):
        raise LookupError({name: getattr(view, name) for name in SCHEDULING})

    monkeypatch.setattr(LoadBalancedView, "map_async", reveal)
    monkeypatch.setattr(LoadBalancedView, "imap", reveal)
    with pytest.raises(LookupError) as caught:
        run(abs, [1], **SCHEDULING)
    assert caught.value.args == (SCHEDULING,)


@pytest.mark.parametrize("function", [parallelz.map, parallelz.imap])
def test_one_overload_names_all_keywords_for_jupyters_completion(function):
    last = inspect.signature(typing.get_overloads(function)[-1])
    assert [*last.parameters] == [*inspect.signature(function).parameters]


def test_each_option_has_a_row_and_a_type():
    named = {
        name
        for function in (parallelz.map, parallelz.imap)
        for name, parameter in inspect.signature(function).parameters.items()
        if parameter.kind is parameter.KEYWORD_ONLY
    }
    options = named | {*flags_of(LoadBalancedView)} - map_call._NOT_FOR_ONE_CALL
    assert options == {name for names in ROWS for name in names}
    in_overloads = {
        "return_exceptions",
        "check",
        "compute",
        "accept",
        "ordered",
        "max_outstanding",
    }
    assert options == map_call.Options.__optional_keys__ | in_overloads


def cases():
    """`imap` shares the code that starts workers, so it is mostly tried where that is cheap."""
    for kind in KINDS:
        name, marks = (kind, ()) if isinstance(kind, str) else (kind.values[0], kind.marks)
        for options, probe in ROWS.items():
            has_imap = name in ("bare forks", "using", "threads") or options in OF_IMAP
            for method in ("map", "imap") if has_imap else ("map",):
                label = f"{options[0]}-{name.replace(' ', '_')}-{method}"
                yield pytest.param(probe, name, method, marks=marks, id=label)


@pytest.mark.parametrize(("probe", "kind", "method"), [*cases()])
def test_an_option(probe, run, tmp_path, capsys, monkeypatch):
    with contextlib.ExitStack() as stack:
        if run.kind == "threads" and (name := probe.options[0]) in REFUSED_BY_THREADS:
            stack.enter_context(pytest.raises(TypeError, match=f"{name}= needs workers that"))
        probe(run, tmp_path=tmp_path, capsys=capsys, monkeypatch=monkeypatch)


@pytest.mark.parametrize("method", ["map", "imap"])
@pytest.mark.parametrize(("name", "advice"), REFUSED_BY_THREADS.items())
def test_threads_refuse_an_option_before_any_item_runs(name, advice, method, tmp_path):
    values = SCHEDULING | {"cache": tmp_path, "cluster_options": {}, "max_runtime": 1}
    with pytest.raises(TypeError, match=f"{name}= needs .*{advice}"):
        Workers("threads", method)(pytest.fail, ["it has run"], **{name: values[name]})
