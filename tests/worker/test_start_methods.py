"""The choice of a start method, without starting a worker."""

import multiprocessing
import sys
from importlib.machinery import ModuleSpec
from importlib.util import module_from_spec

import pytest

from parallelz.parallel_map.cluster.providers.kept_cluster import _is_worker
from parallelz.worker.start_methods import check_context, wants_forks


def test_nothing_is_chosen_while_another_thread_imports_multiprocessing(monkeypatch):
    monkeypatch.delitem(sys.modules, "multiprocessing", raising=False)
    default = wants_forks(None)
    spec = ModuleSpec("multiprocessing", None)
    spec._initializing = True
    monkeypatch.setitem(sys.modules, "multiprocessing", module_from_spec(spec))
    assert wants_forks(None) == default
    assert not _is_worker()


def test_a_context_is_a_string_or_comes_from_multiprocessing():
    for context in (None, "spawn", multiprocessing, multiprocessing.get_context("spawn")):
        check_context(context)
    for context in (4, True, ["spawn"], b"spawn"):
        with pytest.raises(TypeError, match='context must be a string such as "spawn"'):
            check_context(context)
