"""The choice of a start method, without starting a worker."""

import sys
from importlib.machinery import ModuleSpec
from importlib.util import module_from_spec

from parallelz.parallel_map.cluster.providers.kept_cluster import _is_worker
from parallelz.pool.start_methods import wants_forks


def test_nothing_is_chosen_while_another_thread_imports_multiprocessing(monkeypatch):
    monkeypatch.delitem(sys.modules, "multiprocessing", raising=False)
    default = wants_forks(None)
    spec = ModuleSpec("multiprocessing", None)
    spec._initializing = True
    monkeypatch.setitem(sys.modules, "multiprocessing", module_from_spec(spec))
    assert wants_forks(None) == default
    assert not _is_worker()
