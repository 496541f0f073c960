"""Reads cached results without the code that has made them.

Each class of the user's script or modules becomes a stand-in, even if the program has such a
class, because that may have changed since. Only libraries are imported.
"""

from __future__ import annotations

import contextlib
import functools
import importlib.util
import io
import pickle
import sys
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from typing import Any

from parallelz.errors import SerializationError
from parallelz.ids import Digest
from parallelz.protocol.buffers import Frame
from parallelz.serialize import payload
from parallelz.serialize.by_value import class_cache, class_states
from parallelz.serialize.fingerprints.calls import _find_unique
from parallelz.serialize.modules.files import is_own_file
from parallelz.serialize.reducers.table import MAIN_MODULES
from parallelz.serialize.stored import stand_ins
from parallelz.serialize.stored.outlines import StoredClasses
from parallelz.serialize.stored.pickle_graph import PickleGraph

_MAKE_FUNCTIONS = frozenset(["_make_function", "_load_code"])
_IMPORT_MODULES = frozenset(["subimport", "import_module", "import_attribute"])


class _HasClasses(Exception):
    """Raised to stop unpickling before it creates a stored class."""


class DataReader:
    """Unpickles the results of one version of a function.

    Parameters
    ----------
    labels
        Those of the version's parts, which name the user's modules, classes and attributes.
    descriptions
        Of the classes, by their labels; see `stand_ins.description_of`.
    """

    def __init__(self, labels: Collection[str], descriptions: Mapping[str, Any]) -> None:
        self._labels, self._descriptions = labels, descriptions
        self._globals: dict[tuple[str, str], object] = {}
        self._unique: dict[str, object] = {}  # by their labels
        self._by_id: dict[str, type] = {}

    @contextlib.contextmanager
    def reading(self) -> Iterator[None]:
        """Call `loads` in this block, which extends it to the pickles inside a result."""
        token = payload.unpickle.set(self.loads)
        try:
            yield
        finally:
            payload.unpickle.reset(token)

    def loads(self, pickled: Frame, *, buffers: Sequence[memoryview]) -> object:
        try:
            return self._load(pickled, buffers)
        except _HasClasses:
            classes = StoredClasses(PickleGraph(bytes(pickled), buffers))
        nodes = classes.nodes()
        for class_id in nodes.keys() - self._by_id.keys():
            self._add_class(class_id, classes)
        replaced = {node: class_id for class_id, node in nodes.items()}
        return self._load(*classes.graph.write(classes.graph.roots(), replaced))

    def _load(self, pickled: Frame, buffers: Sequence[memoryview]) -> object:
        unpickler = _Unpickler(io.BytesIO(pickled), buffers=buffers)
        unpickler.reader = self
        return unpickler.load()

    def _add_class(self, class_id: str, classes: StoredClasses) -> None:
        if (outline := classes.outline(class_id)) is None:
            raise SerializationError("one of its classes was not stored with it")
        self._by_id[class_id] = stand_ins.class_by_outline(outline)

    def _class_of(self, class_id: str, digest: Digest, data: bytes | None = None) -> type:
        if class_id not in self._by_id:
            self._add_class(class_id, StoredClasses.of(data or class_cache.brought(digest)))
        return self._by_id[class_id]

    def _find_unique(self, name: str) -> object:
        label = name.rpartition(" ")[0]  # without the digest of the version
        if label not in self._unique:
            is_class = label.split(".")[0].partition(" (#")[0].isidentifier()
            self._unique[label] = self._class_with(label) if is_class else object()
        return self._unique[label]

    def _class_with(self, label: str, module: str = "") -> type:
        with contextlib.suppress(KeyError, TypeError, ValueError, AttributeError):
            return stand_ins.class_by_description(self._descriptions[label])
        start = f"the attribute {label}."
        attributes = [k.removeprefix(start) for k in self._labels if k.startswith(start)]
        name = label.removeprefix(f"{module}.").partition(" (#")[0]
        return stand_ins.class_by_attributes(name, attributes)

    def _find(self, module: str, name: str, find: Callable[[str, str], Any]) -> object:
        if self._is_own(module):
            return self._class_with(f"{module}.{name}", module)
        found = find(module, name)
        if found is class_states._make:
            raise _HasClasses
        if name in _MAKE_FUNCTIONS:
            raise SerializationError("it contains a function of your script")
        if name in _IMPORT_MODULES:
            return functools.partial(self._import, found)
        if found is getattr:
            return _attribute_of
        if found is payload._class_of:
            return self._class_of
        return self._find_unique if found is _find_unique else found

    def _import(self, importer: Callable[..., object], module: str, *more: object) -> object:
        if self._is_own(module):
            raise SerializationError(f"it refers to your module {module}")
        return importer(module, *more)

    def _is_own(self, module: str) -> bool:
        """A module that no key names is the user's if its file is; it must not be imported."""
        top = module.partition(".")[0]
        if module in MAIN_MODULES or f"the module {module}" in self._labels:
            return True
        if (imported := sys.modules.get(top)) is not None:
            spec = getattr(imported, "__spec__", None)
        else:
            spec = importlib.util.find_spec(top)
        if spec is None:
            return False
        folders = spec.submodule_search_locations or ()  # a namespace package has no file
        files = [spec.origin] if spec.origin else [f"{each}/__init__.py" for each in folders]
        return any(map(is_own_file, files))


def _attribute_of(owner: object, name: str) -> object:
    """Early releases of Python 3.11 have pickled a member of an enumeration in this way."""
    is_stand_in = isinstance(owner, type) and issubclass(owner, stand_ins.StandIn)
    return owner(name=name) if is_stand_in else getattr(owner, name)  # type: ignore[operator]


class _Unpickler(pickle.Unpickler):
    reader: DataReader

    def persistent_load(self, pid: str) -> type:
        return self.reader._by_id[pid]

    def find_class(self, module: str, name: str) -> object:
        known = self.reader._globals
        if (module, name) not in known:
            known[module, name] = self.reader._find(module, name, super().find_class)
        return known[module, name]
