"""The state of each of the user's modules at the end of its import, and what differs now.

A *node* is an object that such a module reaches. Modules, classes, functions, containers and
the user's objects are compared place by place. Anything else is compared by a checksum.
"""

from __future__ import annotations

import gc
import math
import sys
from itertools import chain, compress
from operator import attrgetter, is_
from types import BuiltinFunctionType, FunctionType, GetSetDescriptorType, ModuleType
from weakref import WeakValueDictionary, ref

from parallelz.system.imports import places
from parallelz.system.imports.places import ALL, ATOMS, ATTRIBUTE, CONTENT, FIELD, ITEM, Absent

TYPE_CHECKING = False  # typing is slow to import
if TYPE_CHECKING:
    from collections.abc import Callable, Collection, Iterator
    from typing import Any

    from parallelz.system.imports.checksums import Checksum

Path = tuple["Any", ...]
"""The name of a module, and the places that lead from there to an object."""

Link = tuple["Node | None", Path, object]
"""A node, a path through it, and the object there."""

Readings = dict["Checksum", "Checksum"]
"""The present checksums of objects, by their checksums in the snapshot."""

ITEMS_MAX = 1000  # a longer container gets a checksum
NODES_MAX = 2000  # of one module; deeper data gets checksums
DEPTH_MAX = 50  # of a node, so that no path follows a long chain of linked objects
KEPT_BYTES_MAX = 512 * 1024  # of a value that a snapshot keeps after the program has dropped it
QUICK_BYTES_MAX, QUICK_COUNT_MAX = 64 * 1024, 20
"""Before each import, only so many small checksums of a module are computed again."""

_CONSTANT_PACKAGES = frozenset(
    ["__future__", "datetime", "decimal", "enum", "logging", "pathlib", "re", "typing"]
)
_CODE = (type, FunctionType, ModuleType)
_DEFAULTS = attrgetter("__defaults__", "__kwdefaults__")
_SKIPPED = ATOMS | {BuiltinFunctionType, GetSetDescriptorType, ModuleType, range}
_BOOKKEEPING = frozenset(["_abc_impl", "_value2member_map_", "_member_map_", "_member_names_"])

own_names: dict[str, None] = {}
"""The modules that have a snapshot, or will get one when their imports end."""

nodes: WeakValueDictionary[int, Node] = WeakValueDictionary()
"""By the ids of their values."""


class Gone:
    """Stands for an object of the import that the program has dropped."""


class Node:
    """An object, with its tables or its checksum at the end of the import.

    A *loose* node does not keep its object alive, because that may hold much data or an open
    file. The tables of other nodes contain such a node instead of its object.

    Attributes
    ----------
    group
        The nodes that its checksum covers together. None: it covers only this one.
    """

    def __init__(
        self, snapshot: Snapshot, parent: Node | None, path: Path, value: object
    ) -> None:
        self.snapshot, self.parent, self.path, self.id = snapshot, parent, path, id(value)
        self.checksum: Checksum | None = None
        self.group: list[Node] | None = None
        self.has_loose_parts = False
        self.look_up: Callable[[], object] | None = None  # only of a loose node
        self._value, self._kind = value, type(value)
        self._tables: places.Tables = {}

    @property
    def value(self) -> Any:  # noqa: ANN401 - any object
        """The object, or `Gone`."""
        found = self.look_up() if self.look_up else self._value
        return Gone if found is None else found

    @property
    def tables(self) -> places.Tables:
        """What the object held."""
        if not self.has_loose_parts:
            return self._tables
        return _converted(self._tables, lambda each: each.value if type(each) is Node else each)

    @tables.setter
    def tables(self, tables: places.Tables) -> None:
        self._tables = tables

    def loosen(self) -> None:
        """Stop keeping the object alive, and the data that contains it."""
        if self.parent and not (self.look_up or issubclass(type(self._value), _CODE)):
            try:
                self.look_up = ref(self._value)
            except TypeError:  # such as a list
                self.look_up = self._find_in_parent
            self._value = None
            self.parent.loosen()

    def release(self, loose: dict[int, Node]) -> None:
        """Replace the objects with these ids in its tables."""
        self._tables = _converted(self._tables, lambda each: loose.get(id(each), each))
        self.has_loose_parts = True

    def _find_in_parent(self) -> object:
        if self.parent is None or (holder := self.parent.value) is Gone:
            return None
        found = places.read(holder, self.path[-1])
        candidates = found if self.path[-1][0] == CONTENT else [found]
        return next((k for k in candidates if id(k) == self.id and type(k) is self._kind), None)

    def at_import(self, place: places.Place) -> Any:  # noqa: ANN401 - any object
        """Return what the import has left in a place."""
        if place == ALL and ITEM in self.tables:
            return (*self.tables[ITEM],)
        return self.tables.get(place[0], {}).get(place[1], Absent)

    def is_altered(self, readings: Readings | None = None) -> bool:
        """Return whether it has a checksum, and that has changed.

        A caller that asks many nodes passes one dict to all, so that a group is read once.
        """
        value = self.value
        if self.checksum is None or value is Gone:
            return False
        readings = {} if readings is None else readings
        if self.checksum not in readings:
            target = [node.value for node in self.group] if self.group else value
            readings[self.checksum] = type(self.checksum)(target, like=self.checksum)
        return readings[self.checksum].value != self.checksum.value

    def changes(self, altered: Collection[int] = ()) -> Iterator[Change]:
        """Yield the places that have other values now, or objects with these ids."""
        value = self.value
        if value is Gone:
            return
        tables = self.tables
        if ITEM in tables and _is_long(value):  # too many to list; see `altered_ids`
            yield Change(self, ALL, places.read(value, ALL))
            return
        for kind, now in places.tables_of(value).items():
            before = tables.get(kind, {})
            has_same_keys = _are_identical(now, before)
            if has_same_keys and not altered and _are_identical(now.values(), before.values()):
                continue
            for key in before | now:
                old = before.get(key, Absent)
                new = now.get(key, Absent)
                held = new if kind == CONTENT else [new]
                is_altered = any(id(each) in altered for each in held)
                is_changed = is_altered or not places.is_same(old, new)
                if is_changed and not self.ignores(kind, key, new):
                    yield Change(self, (kind, key), new)
            if kind == ITEM and not places.is_same((*before,), (*now,)):
                yield Change(self, ALL, (*now,))  # the order of the keys

    def ignores(self, kind: str, key: Any, value: object) -> bool:  # noqa: ANN401 - any key
        """Return whether Python itself maintains a place."""
        if kind != ATTRIBUTE or type(key) is not str:
            return False
        if type(value) is ModuleType:
            return value.__name__ == f"{self.path[0]}.{key}"
        if key.endswith("__") and issubclass(type(self.value), (type, ModuleType)):
            return not callable(value) or key.startswith("__annotate")
        return key in _BOOKKEEPING


class Change:
    """A place whose value differs from the snapshot.

    Attributes
    ----------
    names
        The attributes that lead there from the module.
    is_by_import
        Whether the import of another module has made it, as by adding to a registry.
    is_by_package
        Whether that was a package around this module, so that every process repeats it.
    """

    def __init__(self, node: Node, place: places.Place, value: object) -> None:
        self.node, self.place = node, place
        self._look_up: Callable[[], object] = lambda: value
        self.key = (id(node.value), place)
        self.path: Path = (*node.path, place)
        self.module: str = node.path[0]
        self.names = [str(key) for kind, key in self.path[1:] if kind in (ATTRIBUTE, FIELD)]
        by_import = node.snapshot.set_by_imports.get(self.key, Gone)
        by_package = node.snapshot.set_by_package.get(self.key, Gone)
        self.is_by_import = places.is_same(by_import, value)
        self.is_by_package = self.is_by_import and places.is_same(by_package, value)

    @property
    def value(self) -> Any:  # noqa: ANN401 - any object
        """The new value, or `Gone`."""
        return self._look_up()

    def loosen(self) -> None:
        """Stop keeping the value alive, if it has much data or an open file."""
        value = self.value
        bytes_max = KEPT_BYTES_MAX
        if self.place[0] == ITEM:  # each item of a dict is a change of its own
            bytes_max //= dict.__len__(self.node.value) or 1
        if _may_be_kept(value, bytes_max):
            return
        if type(value).__weakrefoffset__:
            weak = ref(value)
            self._look_up = lambda: Gone if weak() is None else weak()
        else:  # such as a list
            self._look_up = _StillInPlace(self.node, self.place, value)

    @property
    def old(self) -> Any:  # noqa: ANN401 - any object
        """The value after the import."""
        return self.node.at_import(self.place)

    @property
    def is_reversible(self) -> bool:
        """Whether the object and the old value still exist."""
        old = self.old if self.place == ALL else [self.old]
        return all(each is not Gone for each in (self.node.value, *old))

    @property
    def label(self) -> str:
        """Its name in messages, such as ``config.solver.steps``."""
        return ".".join([self.module, *self.names]).partition(".__closure__")[0]


class _StillInPlace:
    """A weak reference to any value, which is valid while the value stays in its place."""

    def __init__(self, node: Node, place: places.Place, value: Any) -> None:  # noqa: ANN401
        self._node, self._place = node, place
        self._length = len(value) if place == ALL else 0
        self._identity: object = self._identity_of(value)

    def __call__(self) -> object:
        holder = self._node.value
        value: Any = Gone if holder is Gone else places.read(holder, self._place)
        if self._place == ALL and value is not Gone:
            value = value[: self._length]  # the program may have appended more
        if value is Gone or self._identity_of(value) != self._identity:
            self._identity = None  # for good, because a later object may get the same id
            return Gone
        return value

    def _identity_of(self, value: Any) -> object:  # noqa: ANN401 - any object
        return hash((*map(id, value),)) if self._place == ALL else (id(value), type(value))


class Snapshot:
    """The objects of a module at the end of its import. It lives in the module's spec.

    An object that two modules share belongs to the first snapshot.

    Attributes
    ----------
    before
        The changes of other modules when its import began. None: that was before parallelz's.
    functions, holders, opaque
        Its functions, the other nodes that are compared place by place, and the rest.
    set_by_imports
        What the imports of other modules have put into its places, as into a registry.
    set_by_package
        The same for the import of a package that contains the module.
    """

    def __init__(self, name: str, module: ModuleType, before: list[Change] | None) -> None:
        self.before = before
        self.set_by_imports: dict[tuple[int, places.Place], Any] = {}
        self.set_by_package: dict[tuple[int, places.Place], Any] = {}
        self.functions: list[Node] = []
        self.holders: list[Node] = []
        self.opaque: list[Node] = []
        self._unread: list[Node] = []  # the opaque ones that need a checksum
        links = self._add_nodes(name, module)
        self._add_checksums()
        self.dicts = [node for node in self.holders if ITEM in node.tables]
        self._loosen(links)
        self._prepare_views()

    def _add_nodes(self, name: str, module: ModuleType) -> list[Link]:
        """Add the nodes breadth first, and return all references between objects."""
        links: list[Link] = [(None, (name,), module)]
        for parent, path, value in links:  # it grows meanwhile
            if value is not module and (node_of(value) or not _belongs_to_user(path, value)):
                continue
            node = nodes[id(value)] = Node(self, parent, path, value)
            is_variable = len(path) <= 2
            is_too_far = len(links) > NODES_MAX and not is_variable and not callable(value)
            is_too_deep = len(path) > DEPTH_MAX and not issubclass(type(value), _CODE)
            self._add(node, is_beyond_limits=is_too_far or is_too_deep)
            for child_path, child in _children_of(node):
                if child is not module:
                    links.append((node, child_path, child))
        return links

    def _add_checksums(self) -> None:
        self.small: list[Node] = []
        if not self._unread:
            return
        # Imported late, because pickle is slow to import.
        from parallelz.system.imports.checksums import Checksum, separate_checksums

        checksums = separate_checksums([node.value for node in self._unread])
        for node, checksum in zip(self._unread, checksums, strict=False):
            node.checksum = checksum
            if checksum.nbytes <= QUICK_BYTES_MAX and len(self.small) < QUICK_COUNT_MAX:
                self.small.append(node)
        group = self._unread[len(checksums) :]
        joint = Checksum([node.value for node in group])
        for node in group:
            node.checksum, node.group = joint, group

    def _loosen(self, links: list[Link]) -> None:
        for node in (*self.opaque, *self.holders):
            if node.checksum or hasattr(type(node.value), "__del__"):
                node.loosen()
        loose: dict[int, Node] = {}
        parents: set[Node] = set()
        for parent, _, value in links:
            child = node_of(value)
            if parent and child and child.look_up:
                loose[child.id] = child
                parents.add(parent)
        for parent in parents:
            parent.release(loose)

    def _prepare_views(self) -> None:
        """Prepare a comparison of most nodes together, which runs in C."""
        self._views: list[Any] = []
        self._unviewed: list[Node] = []
        for node in self.holders:
            kind = type(value := node.value)
            if (
                node.look_up
                or node.has_loose_parts
                or (not issubclass(kind, _CODE) and kind not in (dict, list, set, tuple))
            ):
                self._unviewed.append(node)
            elif kind in places.COLLECTIONS:
                self._views.append(value)
            else:
                table = value if kind is dict else vars(value)
                self._views += table, table.values()
        self._code = [each.value for each in self.functions]
        self._lengths = [*map(len, self._views)]
        self._viewed = [*chain.from_iterable(self._views)]
        self._defaults = [*chain.from_iterable(map(_DEFAULTS, self._code))]

    def __reduce__(self) -> tuple[object, ...]:
        return (bool, ())  # a module that goes by value has no snapshot

    def _add(self, node: Node, *, is_beyond_limits: bool) -> None:
        value, kind = node.value, type(node.value)
        if kind is FunctionType and value.__globals__.get("__name__") in own_names:
            node.tables = places.tables_of(value)
            self.functions.append(node)
        elif kind in (classmethod, staticmethod, property):
            node.tables = {FIELD: places.tables_of(value)[FIELD]}
            self.opaque.append(node)
        elif kind.__module__ not in own_names and (inner := _wrapped_by(value)):
            node.tables = {ATTRIBUTE: {"__wrapped__": inner}}  # the rest is a library's cache
            self.opaque.append(node)
        elif is_beyond_limits or _is_long(value) or not places.is_plain(kind, own_names):
            self._unread.append(node)
            self.opaque.append(node)
        else:
            node.tables = places.tables_of(value)
            self.holders.append(node)

    def suspects(self, *, is_quick: bool) -> list[Node]:
        """Return the nodes that are worth comparing one by one."""
        is_same = [*map(len, self._views)] == self._lengths and all(
            map(is_, chain.from_iterable(self._views), self._viewed)
        )
        found = self._unviewed if is_same else self.holders
        if is_quick:
            return found
        if all(map(is_, chain.from_iterable(map(_DEFAULTS, self._code)), self._defaults)):
            return [*found, *compress(self.functions, map(vars, self._code))]
        return found + self.functions

    def discard(self) -> None:
        """Leave its objects to the next snapshot of a module that is reloaded."""
        for node in (*self.functions, *self.holders, *self.opaque):
            if nodes.get(node.id) is node:
                del nodes[node.id]


def node_of(value: object) -> Node | None:
    """Return the node of an object that an import has made."""
    node = nodes.get(id(value))
    return node if node and node.value is value else None


def snapshot_of(name: str) -> Snapshot | None:
    """Return the snapshot of an imported module."""
    spec = places.instance_dict_of(sys.modules.get(name)).get("__spec__")
    return getattr(spec, "parallelz_snapshot", None) or None


def current() -> dict[str, Snapshot]:
    """Return the snapshots of the modules in `sys.modules`."""
    return {name: snapshot for name in [*own_names] if (snapshot := snapshot_of(name))}


def altered_ids(
    compared: Collection[Snapshot], *, is_quick: bool = False, readings: Readings | None = None
) -> set[int]:
    """Return the ids of the objects that were changed, and can only be replaced as a whole.

    A quick search reads only small objects. `readings` receives the new checksums.
    """
    readings = {} if readings is None else readings
    altered: set[int] = set()
    for snapshot in compared:
        with_checksums = snapshot.small if is_quick else snapshot.opaque
        altered.update(id(node.value) for node in with_checksums if node.is_altered(readings))
        altered.update(node.id for node in snapshot.dicts if _is_long(node.value))
    if not altered:
        return altered
    # A tuple cannot get a new item, so it is altered with that item, and so is one around it.
    holders = chain.from_iterable(snapshot.holders for snapshot in compared)
    frozen = [node for node in holders if places.is_frozen(node.value)]
    while more := {node.id for node in frozen if any(node.changes(altered))} - altered:
        altered |= more
    return altered


def changes_in(
    compared: Collection[Snapshot], altered: Collection[int] = (), *, is_quick: bool = False
) -> list[Change]:
    """Return what differs from these snapshots. A quick search leaves out functions."""
    changes: list[Change] = []
    for snapshot in compared:
        if altered:  # any node may hold one of these objects
            suspects = snapshot.holders + snapshot.functions
        else:
            suspects = snapshot.suspects(is_quick=is_quick)
        for node in suspects:
            value = node.value
            if not places.is_frozen(value) and id(value) not in altered:
                changes += node.changes(altered)
    return changes


def count_as_imported(module: str, names: Collection[str]) -> None:
    """Treat these variables as set by an import, because autoreload has run their lines."""
    if node := node_of(sys.modules.get(module)):
        changes = (each for each in node.changes() if each.place[1] in names)
        node.snapshot.set_by_imports.update((each.key, each.value) for each in changes)


def nodes_in(value: object) -> list[Node]:
    """Return the nodes of an object and of the data in it, without code."""
    found: dict[Node, None] = {}
    waiting = [value]
    for each in waiting:  # it grows meanwhile
        node = node_of(each)
        is_code = issubclass(type(each), _CODE) or _wrapped_by(each)
        if node and node not in found and not is_code:
            found[node] = None
            waiting += (child for _, child in _children_of(node))
    return [*found]


def find(path: Path) -> object:
    """Return the object that the import has put at a path; raise LookupError if it has not."""
    if path[0] not in sys.modules:
        __import__(path[0])
    value: object = sys.modules[path[0]]
    for kind, key in path[1:]:
        node = node_of(value)
        tables = node.tables if node and node.tables else places.tables_of(value)
        value = tables[kind][""][key] if kind == CONTENT else tables[kind][key]
        if value is Gone:
            raise LookupError("an earlier call has replaced an object that they refer to")
    return value


def is_of_library(name: str, value: object) -> bool:
    """Return whether a library owns an object, as after ``from os import environ``."""
    parts = str(type(value).__module__).split(".")
    homes = ["sys", *(".".join(parts[: end + 1]) for end in range(len(parts)))]
    modules = (sys.modules.get(each) for each in homes if each not in own_names)
    return any(places.instance_dict_of(each).get(name, Absent) is value for each in modules)


def _belongs_to_user(path: Path, value: Any) -> bool:  # noqa: ANN401 - any object
    kind = type(value)
    if kind is FunctionType or issubclass(kind, type):
        return value.__module__ in own_names
    if (
        issubclass(kind, ModuleType)
        or str(kind.__module__).partition(".")[0] in _CONSTANT_PACKAGES
        or type(kind).__module__ == "enum"
        or (kind is tuple and ATOMS.issuperset(map(type, value)))
    ):
        return False
    return len(path) > 2 or not is_of_library(path[1][1], value)


def _children_of(node: Node) -> list[tuple[Path, object]]:
    if issubclass(type(node.value), set):  # its order differs between processes
        return []
    return [
        ((*node.path, (kind, key)), value)
        for kind, table in node.tables.items()
        for key, value in (enumerate(table[""]) if kind == CONTENT else table.items())
        if type(value) not in _SKIPPED and not node.ignores(kind, key, value)
    ]


def _converted(tables: places.Tables, convert: Callable[[object], object]) -> places.Tables:
    return {
        kind: {
            key: (*map(convert, value),) if kind == CONTENT else convert(value)
            for key, value in table.items()
        }
        for kind, table in tables.items()
    }


def _wrapped_by(value: object) -> object:
    return callable(value) and places.instance_dict_of(value).get("__wrapped__")


def _is_long(value: Any) -> bool:  # noqa: ANN401 - any object
    is_container = issubclass(type(value), (dict, *places.COLLECTIONS))
    return is_container and places.base_of(value).__len__(value) > ITEMS_MAX


def _may_be_kept(value: object, bytes_max: int) -> bool:
    """Return whether a value is small with all its parts, and has no file. Code is free."""
    seen: set[int] = set()
    level: list[Any] = [value]
    while level:
        parts = []
        for each in level:
            kind = type(each)
            if id(each) in seen or issubclass(kind, _CODE):
                continue
            seen.add(id(each))
            parts.append(each)
            bytes_max -= sys.getsizeof(each, 0)
            shape = each.shape if hasattr(kind, "shape") else None
            is_large_array = isinstance(shape, tuple) and 8 * math.prod(shape) > KEPT_BYTES_MAX
            if bytes_max < 0 or is_large_array or hasattr(kind, "close"):
                return False
        level = gc.get_referents(*parts)
    return True


def _are_identical(now: Collection[object], before: Collection[object]) -> bool:
    return len(now) == len(before) and all(map(is_, now, before))
