"""The private interfaces work on this Python, and their absence does no silent harm."""

import ast
import enum
import functools
import importlib
import logging
import multiprocessing
import re
import runpy
import signal
import subprocess
import sys
import tempfile
import threading
import warnings
from pathlib import Path
from types import SimpleNamespace
from unittest import mock

import cloudpickle
import pytest
from helpers_systems import on_posix

from parallelz import SerializationError
from parallelz.serialize import payload
from parallelz.system.python import internals

HOME = Path(internals.__file__)
PRIVATE = re.compile(r"_[a-zA-Z]\w*")
DOCUMENTED = {
    "_getframe",
    "_current_frames",
    "_is_gil_enabled",
    "_exit",
    "_thread",
    "_value_",
    "_xoptions",
}
ALLOWED = {*DOCUMENTED, "_winapi"}
OWNERS = {*sys.stdlib_module_names, "cloudpickle"}


def accesses(nodes):
    """Yield the object and the name for each access to a private attribute."""
    for node in nodes:
        match node:
            case ast.Attribute(owner, name) | ast.Call(
                ast.Name("getattr" | "hasattr" | "setattr"),
                [owner, ast.Constant(str(name)), *_],
            ) if PRIVATE.fullmatch(name):
                yield ast.unparse(owner).partition(".")[0], name


def private_names_in(source, known=()):
    """Return the private names that code takes from `OWNERS`, and all `known` ones."""
    nodes, imported, found = [*ast.walk(ast.parse(source))], set(), set()
    for node in nodes:
        for each in node.names if isinstance(node, ast.Import | ast.ImportFrom) else ():
            path = f"{getattr(node, 'module', '')}.{each.name}".lstrip(".").split(".")
            if path[0] in OWNERS:
                imported.add(each.asname or each.name.partition(".")[0])
                found.update(filter(PRIVATE.fullmatch, path))
    for owner, name in accesses(nodes):
        if owner in imported or (name in known and owner != "self"):
            found.add(name)
    strings = (node.value for node in nodes if isinstance(node, ast.Constant))
    found.update(each for each in strings if each in known)  # as in ``vars(module)[name]``
    return found - ALLOWED


def test_no_other_module_uses_a_private_interface():
    sample = (
        "import _signal, atexit as a; from os import _x; a._y; hasattr(a, '_z'); b._w; b._v"
    )
    assert private_names_in(sample, {"_w"}) == {"_signal", "_x", "_y", "_z", "_w"}
    known = {name for _, name in accesses(ast.walk(ast.parse(HOME.read_bytes())))}
    known -= {
        "_name",
        "_state",
        "_children",
        "_fd",
        "_cache",
    }  # our own classes have these, too
    known -= {"_value2member_map_"}  # `snapshots` only leaves it out
    others = (path for path in HOME.parents[2].rglob("*.py") if path != HOME)
    found = {str(path): private_names_in(path.read_bytes(), known) for path in others}
    assert {path: names for path, names in found.items() if names} == {}


@pytest.mark.parametrize(
    ("missing", "use"),
    [
        (
            "cloudpickle.cloudpickle._get_or_create_tracker_id",
            lambda: internals.tracker_id_of(int),
        ),
        (
            "cloudpickle.cloudpickle._class_setstate",
            lambda: internals.set_class_attributes(int, {}),
        ),
        ("atexit._clear", internals.clear_exit_handlers),
        ("atexit._run_exitfuncs", internals.run_exit_handlers),
        ("threading._shutdown", internals.join_threads),
        ("copyreg._slotnames", lambda: internals.slot_names(int)),
        ("multiprocessing.process._ParentProcess", lambda: internals.become_worker(0)),
        ("multiprocessing.util._exit_function", internals.finalize_worker),
        (
            "multiprocessing.resource_tracker.register",
            lambda: internals.set_tracked(None, is_tracked=True),
        ),
        (
            "multiprocessing.context.get_spawning_popen",
            lambda: internals.as_if_spawning(int).__enter__(),
        ),
        on_posix(
            "_posixshmem.shm_open",
            lambda: internals.open_shared_block("none"),
            reason="it uses shm_open",
        ),
    ],
)
def test_a_missing_interface_is_named_with_the_version(missing, use, monkeypatch):
    monkeypatch.delattr(missing)
    text = rf"with (Python|cloudpickle) \d.*{missing.rpartition('.')[2]}.*Upgrade"
    with pytest.raises(internals.UnsupportedVersion, match=text):
        use()


@pytest.mark.parametrize("kind", [type("Plain", (), {}), enum.Enum("Colour", "RED")])
def test_classes_are_reduced_as_expected(kind):
    internals.set_class_attributes(kind, {"size": 3})
    reduction = cloudpickle.Pickler(SimpleNamespace(write=len)).reducer_override(kind)
    assert internals.attributes_in(reduction)["size"] == 3
    assert reduction[1][-2] == internals.tracker_id_of(kind)


def test_an_unknown_reduction_of_a_class_is_refused(monkeypatch):
    arguments = cloudpickle.cloudpickle._class_getnewargs
    monkeypatch.setattr(
        cloudpickle.cloudpickle, "_class_getnewargs", lambda k: (*arguments(k), 1)
    )
    with pytest.raises(SerializationError, match="earlier version of cloudpickle"):
        payload.dump(type("Local", (), {}))


def test_signals_fall_back_on_the_public_functions(monkeypatch):
    assert type(internals.getsignal(signal.SIGFPE)) is int
    monkeypatch.delitem(sys.modules, "_signal")
    names = runpy.run_path(str(HOME))
    assert (names["getsignal"], names["set_handler"]) == (signal.getsignal, signal.signal)


def test_a_changed_filter_applies_to_a_warning_that_was_shown():
    with warnings.catch_warnings(record=True, action="default") as shown:
        for _ in range(2):
            warnings.warn("again", stacklevel=1)
            warnings.filters.insert(0, ("always", None, Warning, None, 0))
            internals.note_changed_filters()
    assert len(shown) == 2


def test_a_block_that_records_warnings_is_recognised(monkeypatch):
    with warnings.catch_warnings(record=True):
        assert internals.is_recording_warnings(internals.state_of_warnings())
        with monkeypatch.context() as patch:
            patch.setattr(warnings, "_showwarnmsg_impl", lambda _: None)
            assert not internals.is_recording_warnings(internals.state_of_warnings())
            patch.delattr(warnings, "_showwarnmsg_impl")
            assert [*internals.state_of_warnings()] == ["filters", "showwarning"]


@pytest.mark.parametrize("has_cache", [True, False])
def test_a_new_level_of_any_logger_is_noticed(has_cache, monkeypatch):
    assert isinstance(logging.root._cache, dict)
    logger = logging.getLogger("watched.for.levels")
    logger.setLevel(logging.INFO)
    with monkeypatch.context() as patch:
        if not has_cache:
            patch.delattr(logging.root, "_cache")
        levels = internals.watch_log_levels()
    before = levels()
    assert levels() == before
    logger.setLevel(logging.NOTSET)
    assert levels() != before


def test_a_module_is_being_imported_only_while_it_runs(tmp_path, monkeypatch):
    code = f"from {internals.__name__} import *\nwas = is_being_imported(__spec__)"
    (tmp_path / "asks_early.py").write_text(code)
    monkeypatch.syspath_prepend(tmp_path)
    assert importlib.import_module("asks_early").was
    assert not internals.is_being_imported(sys.modules.pop("asks_early").__spec__)


def test_foreign_threads_are_recognised(monkeypatch):
    assert internals.is_foreign_thread(object.__new__(threading._DummyThread))
    assert not internals.is_foreign_thread(threading.main_thread())
    monkeypatch.delattr(threading, "_DummyThread")
    assert internals.is_foreign_thread(threading.Thread(name="Dummy-1"))
    assert not internals.is_foreign_thread(threading.main_thread())


def test_facts_of_the_interpreter_and_their_fallbacks(monkeypatch):
    assert internals.slot_names(type("Point", (), {"__slots__": ("x",)})) == ["x"]
    assert internals.start_method_of(multiprocessing.get_context("spawn")) == "spawn"
    assert internals.start_method_of(None) is None
    assert Path(internals.base_executable()).exists()
    namer = tempfile._RandomNameSequence()
    generator = namer.rng
    assert internals.generators_of_tempfile([1, namer]) == [generator]
    monkeypatch.delattr(sys, "_base_executable")
    monkeypatch.delattr(tempfile, "_RandomNameSequence")
    assert internals.base_executable() == sys.executable
    assert internals.generators_of_tempfile([namer]) == []


@pytest.mark.parametrize("value", [5, [5]])
def test_a_member_is_found_by_its_new_value(value):
    kind = enum.Enum("Colour", "RED")
    kind.RED._value_ = value
    internals.index_enum_member(kind.RED)
    assert kind(value) is kind.RED


@pytest.mark.parametrize(
    ("package", "missing"),
    [
        ("ipykernel", "shell.kernel._allow_stdin"),
        ("ipykernel", "shell.kernel.comm_manager.comms"),
        ("ipykernel", "shell.kernel.session.send"),
        ("ipykernel", "ipykernel.iostream.OutStream"),
        ("IPython", "shell.display_pub"),
        ("IPython", "shell.events.callbacks"),
        ("matplotlib", "matplotlib._pylab_helpers.Gcf.figs"),
        ("matplotlib_inline", "matplotlib_inline.backend_inline.flush_figures"),
    ],
)
def test_a_kernel_is_checked_for_what_its_forks_change(package, missing, monkeypatch):
    shell = mock.Mock()
    shell.events.callbacks = {}
    roots = {"shell": shell}
    for name in ("ipykernel", "IPython", "matplotlib", "matplotlib_inline"):
        roots[name] = mock.Mock(__version__="99")
    modules = {
        **roots,
        "ipykernel.iostream": roots["ipykernel"].iostream,
        "matplotlib.pyplot": roots["matplotlib"].pyplot,
        "matplotlib._pylab_helpers": roots["matplotlib"]._pylab_helpers,
        "matplotlib_inline.backend_inline": roots["matplotlib_inline"].backend_inline,
    }
    monkeypatch.setattr(internals, "_module", modules.__getitem__)
    monkeypatch.setattr(internals, "sys", SimpleNamespace(modules=modules))
    internals.check_kernel(shell)

    root, *path, name = missing.split(".")
    delattr(functools.reduce(getattr, path, roots[root]), name)
    with pytest.raises(internals.UnsupportedVersion, match=f"fork the kernel .* {package} 99"):
        internals.check_kernel(shell)


class FakePopen:
    """Has only the public methods."""

    def __init__(self, command):
        self.returncode = None

    def wait(self):
        self.returncode = 3
        return 3


@pytest.mark.process
@pytest.mark.parametrize("base", [subprocess.Popen, FakePopen])
def test_the_start_and_the_end_of_a_program_are_reported(base, monkeypatch):
    monkeypatch.setattr(subprocess, "Popen", type("Popen", (base,), {}))
    seen = []
    internals.call_before_programs(lambda program: seen.append(getattr(program, "pid", None)))
    internals.call_after_programs(lambda program: seen.append(program.returncode))
    assert subprocess.Popen([sys.executable, "-Sc", "raise SystemExit(3)"]).wait() == 3
    assert seen == [None, 3]


WORKER = """
import atexit, os, sys, threading
from parallelz.system.python import internals
assert not {"cloudpickle", "multiprocessing"} & sys.modules.keys()
import multiprocessing.util as util, multiprocessing as mp
atexit.register(print, "inherited")
util.Finalize(None, print, ["inherited"], exitpriority=0)
internals.clear_exit_handlers()
internals.become_worker(os.pipe()[0])
internals.number_worker(7)
assert mp.parent_process().pid == os.getppid() and mp.Process().name.startswith("Process-7:")
util.Finalize(None, print, ["finalizer"], exitpriority=0)
threading.Thread(target=lambda: threading.main_thread().join() or print("thread")).start()
atexit.register(print, "handler")
internals.finalize_worker()
internals.join_threads()
internals.run_exit_handlers()
os._exit(0)
"""

SHARING = """
import ctypes, multiprocessing as mp, os, pickle
from multiprocessing import shared_memory
from parallelz.system.python import internals
assert not internals.has_resource_tracker()
block = shared_memory.SharedMemory(create=True, size=1)
assert internals.has_resource_tracker()
assert os.fstat(internals.open_shared_block(block.name)).st_size == block.size
internals.set_tracked(block, is_tracked=False)  # the tracker complains of an unknown name
internals.set_tracked(block, is_tracked=True)
block.unlink()

values = [mp.RawValue("b", number) for number in (5, 6)]
assert internals.is_shared_ctype(values[0]) and not internals.is_shared_ctype(ctypes.c_byte())
arena, start = internals.place_of_shared_ctype(values[1])
assert arena.buffer[start] == 6

nameless, named = mp.get_context("fork").Lock(), mp.get_context("spawn").Lock()
assert internals.is_only_for_forks(nameless) and not internals.is_only_for_forks(named)
with internals.as_if_spawning(int), pickle.loads(pickle.dumps(named)):
    print(named.acquire(False))
"""


@pytest.mark.process
@pytest.mark.parametrize(
    ("script", "words"),
    [
        (WORKER, "finalizer thread handler"),
        on_posix(SHARING, "False", reason="it uses shm_open"),
    ],
    ids=["worker", "sharing"],
)
def test_interfaces_that_change_their_process(script, words):
    ran = subprocess.run(
        [sys.executable, "-uc", script], capture_output=True, text=True, check=False
    )
    assert (ran.stderr, ran.stdout.split()) == ("", words.split())
