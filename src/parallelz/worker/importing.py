"""Imports modules, and checks that forks will behave as if each had imported them itself."""

from __future__ import annotations

import contextlib
import gc
import importlib
import importlib.util
import os
import random
import sys
import threading
from collections.abc import Iterable, Iterator

from parallelz.serialize.modules.files import is_own_file
from parallelz.settings import SLOT_VARIABLE
from parallelz.system.processes.forks import library_with_threads, open_descriptors
from parallelz.system.python import internals


class NotShareable(Exception):
    """Raised if preloading has left something that forked engines must not inherit.

    Examples are a thread, an open connection, or a random generator that would draw the same
    numbers in each engine. The engines then import the modules themselves.
    """


def import_library(name: str) -> None:
    """Import a library such as ``scipy.stats``, so that later tasks need not wait for it.

    The name may come from a program on another host. So do nothing if the library or its
    subpackage is not installed here, or if the name refers to one of the user's own files.
    """
    spec = importlib.util.find_spec(name.partition(".")[0])
    if spec is None or spec.origin is None or is_own_file(spec.origin):
        return
    try:
        importlib.import_module(name)
    except ModuleNotFoundError as error:
        # This host may have another version, which lacks the subpackage.
        if not f"{name}.".startswith(f"{error.name}."):
            raise


@contextlib.contextmanager
def without_own_modules() -> Iterator[None]:
    """Raise NotShareable if the block imports one of the user's files.

    For example, a file of the user may have the name of a module that a library imports, and it
    must not run before the engines start.
    """
    before = set(map(_file_of, sys.modules.copy().values()))
    yield
    after = set(map(_file_of, sys.modules.copy().values()))
    for file in filter(is_own_file, after - before):
        raise NotShareable(f"a library imports your file {file}")


@contextlib.contextmanager
def checked_for_forks() -> Iterator[None]:
    """Raise NotShareable if the imports in the block make it unsafe to fork engines.

    That is so if they start a thread, which forks would lack, or leave a file or connection
    open, which forks would share. They also must not read the variable with the engine's slot
    number, which differs in each engine.
    """
    descriptors = open_descriptors()
    with _without_slot():
        yield
    if threading.active_count() > 1 or library_with_threads():
        raise NotShareable("an import starts threads")
    if open_descriptors() - descriptors:
        raise NotShareable("an import leaves a file or a connection open")


@contextlib.contextmanager
def without_new_generators() -> Iterator[None]:
    """Raise NotShareable if the imports in the block create a random generator.

    All engines that are forked afterwards would inherit its state, and draw the same numbers.

    The `choice.LIBRARIES` need no such check. scikit-learn creates one, but only as the default
    of an internal argument that its estimators always pass.
    """
    gc.freeze()  # so that `gc.get_objects` returns only new objects
    yield
    if has_new_generator():
        gc.collect()  # only now, because it is slow
        if has_new_generator():
            raise NotShareable("an import creates a random generator")


@contextlib.contextmanager
def _without_slot() -> Iterator[None]:
    """Raise NotShareable if the block reads the environment variable with the engine's slot.

    Each engine has another value there, so an import that reads it cannot be shared. The error
    is raised even if the block itself fails.
    """
    encode, asked = os.environ.encodekey, set()

    def note(name: str) -> str:
        asked.add(name)
        return encode(name)

    os.environ.pop(SLOT_VARIABLE, None)  # a task may have started this cluster
    os.environ.encodekey = note
    try:
        yield
    finally:
        os.environ.encodekey = encode
        if SLOT_VARIABLE in asked:
            raise NotShareable(f"an import reads {SLOT_VARIABLE}")


def has_new_generator() -> bool:
    """Return whether preloading has created a generator of `random` or numpy.

    The caller hides older objects with `gc.freeze`. `SystemRandom`, and generators that get a
    new seed after a fork, do not count.
    """
    kinds: tuple[type, ...] = (random.Random,)
    objects = gc.get_objects()
    reseeded = internals.generators_of_tempfile(objects)  # it notices forks
    if (numpy_random := sys.modules.get("numpy.random")) is not None:
        kinds += (numpy_random.BitGenerator,)
        reseeded.append(numpy_random.mtrand._rand._bit_generator)
    # Not `isinstance`, which would make lazy proxies load their objects.
    found = (each for each in objects if issubclass(type(each), kinds))
    return any(type(each) is not random.SystemRandom and each not in reseeded for each in found)


class SourceFiles:
    """Notices if modules are edited or upgraded after their import.

    The process that has preloaded them must then stop forking replacement engines, which would
    run the old code. `names` are the modules to watch.
    """

    def __init__(self, names: Iterable[str]) -> None:
        files = {name: _file_of(sys.modules.get(name)) for name in names}
        self._stamps = {
            file: _stamp(file)
            for name, file in files.items()
            if file and ("." not in name or is_own_file(file))  # upgrades replace all files
        }

    def have_changed(self) -> bool:
        """Return whether a watched module's file has another size or time than at first."""
        return any(_stamp(file) != stamp for file, stamp in self._stamps.items())


def _file_of(module: object) -> str | None:
    file = getattr(module, "__dict__", {}).get("__file__")
    return file if isinstance(file, str) else None


def _stamp(file: str) -> tuple[int, int] | None:
    try:
        status = os.stat(file)
    except OSError:
        return None
    return status.st_mtime_ns, status.st_size
