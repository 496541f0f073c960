"""Functions are sent as definitions, once per connection. Afterwards a digest names them.

Functions that engines can import are pickled by name, and others by value (`pickling` has the
rules). This module decides when a definition can be reused, so that sending the same function
again costs a microsecond. If the user changes anything that a function refers to, the next call
uses it.

Theory of operation
-------------------
*On the client*, the definition of a by-value function is stored with everything that it was
made of: code, defaults, closure, and global values, including those of its helper functions
and classes. While nothing of this has changed (`watch`), the definition is reused. Otherwise,
or if it is large, the function is pickled again for each call. If the bytes and so the digest
are the same, nothing is sent again.

A large global value is a *part*: a separate definition that is sent before the functions that
read it. So it is sent once, even if several functions read it or change otherwise. A large
argument of several tasks is a part, too (`parts`).

*Between processes*, both ends of a connection know which definitions the receiver has
(`known_definitions`).

*On the engine*, a definition is unpickled when its first task runs, in the thread that runs it.
If a call may change what the function carries, such as the object of a method, the definition
is unpickled again for each task, so that no task sees what another one has done to its copy.
`fresh_copies` makes that cheap.
"""

from __future__ import annotations

import contextlib
import importlib
import sys
from collections import OrderedDict
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence, Set
from functools import partial
from inspect import CO_COROUTINE
from types import FunctionType, MethodType, ModuleType
from typing import NamedTuple, cast

import msgspec

from parallelz.errors import SerializationError, UnknownFunction
from parallelz.ids import Digest, digest_of
from parallelz.lru import LRU
from parallelz.protocol.buffers import for_many_readers, own_views_of, view_of
from parallelz.protocol.envelope import Buffer
from parallelz.protocol.known_definitions import DEFINITIONS_MAX, KnownDefinitions
from parallelz.protocol.safe_strings import printable
from parallelz.serialize import payload
from parallelz.serialize.by_value.captured import (
    data_carried_by,
    has_own_parts,
    may_change,
    members_of,
    own_parts,
)
from parallelz.serialize.by_value.class_cache import BroughtClass, PickledClass, bring
from parallelz.serialize.by_value.copied_rng import held_by, warn_of_generators
from parallelz.serialize.by_value.pickler import (
    VALUE_BYTES_MAX,
    goes_by_value,
    is_any_by_value,
    is_importable,
)
from parallelz.serialize.by_value.snapshot import Snapshot, are_same
from parallelz.serialize.functions.object_graph import Graph, Splitter
from parallelz.serialize.functions.task_copies import Copyable, copyable
from parallelz.serialize.lint.module_values import (
    FunctionName,
    ModuleConstant,
    cheap_to_check,
    constants_among,
    functions_among,
    values_read_by,
    warn_of_assignments,
)
from parallelz.serialize.lint.seeded_rng import warn_of_seeded_rng
from parallelz.serialize.modules import user_modules
from parallelz.serialize.modules.bundles import NO_MODULES, Modules
from parallelz.serialize.modules.importer import importable
from parallelz.serialize.mutable_members import Members, overlap
from parallelz.serialize.namespace.injected import (
    Globals,
    InjectedGlobals,
    set_namespace,
    use_injected_globals,
)
from parallelz.serialize.namespace.variables import COPY, SentTogether, SentVariables, Variable
from parallelz.serialize.payload import Payload
from parallelz.serialize.reducers.decorated import CACHED
from parallelz.serialize.references import Reference

_CACHED_BYTES_MAX = 1024 * 1024  # the client does not keep larger definitions
_WATCHED_BYTES_MAX = 32 * 1024 * 1024  # of what a function reads; larger data is pickled anew
_KEPT_BYTES_MAX = 128 * 1024 * 1024  # for such data, and for comparing it
_MODULES_BYTES_MAX = 512 * 1024  # larger ones are a part, which the history does not keep
_OBJECTS_MAX = 16  # how many callable objects of the user the client keeps alive


class Definition(msgspec.Struct, frozen=True, gc=False):
    """A pickled function, or a large value."""

    digest: Digest
    name: str
    payload: Payload
    parts: tuple[Definition, ...] = ()  # large values that it reads


class Named(NamedTuple):
    """The content of a definition by name."""

    module: str
    qualname: str


class Part:
    """Replaces, in a pickled function, a large value that was sent earlier."""

    def __init__(self, digest: Digest) -> None:
        self._digest = digest

    def __reduce__(self) -> tuple[object, ...]:
        return (_part, (self._digest,))


class GraphPart(NamedTuple):
    """Replaces the pickle of a `Graph` that was sent earlier."""

    definition: Definition
    is_copy: bool

    @property
    def digest(self) -> Digest:
        """The digest of the part."""
        return self.definition.digest

    def __reduce__(self) -> tuple[object, ...]:
        return (_loader, (self.digest, self.is_copy))


def parts_of(graphs: Iterable[Graph]) -> list[Definition]:
    """Return the parts that must be sent before these graphs."""
    return [each.part.definition for each in graphs if isinstance(each.part, GraphPart)]


def _loader(digest: Digest, is_copy: bool) -> Callable[[], object]:  # noqa: FBT001
    return _find_part(digest).copy if is_copy else _find_part(digest).value


def _part(digest: Digest) -> object:
    return _find_part(digest).value()


def _argument(digest: Digest) -> object:
    """Unpickle a large argument of a call that an earlier release has stored."""
    return cast("tuple[str, object]", _find_part(digest).copy())[1]


def _find_part(digest: Digest) -> DefinedFunction:
    try:
        return _parts[digest]
    except KeyError:
        raise UnknownFunction(f"the data {digest.hex()} of a function was never sent") from None


_parts: Mapping[Digest, DefinedFunction] = {}
"""Parts for the function or call that is being unpickled. A global, because pickle calls us."""


# -- on the client ------------------------------------------------------------------------


def named_definition(module: str, qualname: str) -> Definition:
    """Return the definition of a function that engines import, without importing it here."""
    return define(qualname, payload.dump(Named(module, qualname)))


def define(name: str, pickled: Payload, parts: Iterable[Definition] = ()) -> Definition:
    """Return the definition for a pickled function that reads these parts."""
    digest = digest_of([pickled.data, *map(view_of, pickled.buffers)])
    different = {part.digest: part for part in parts}
    return Definition(digest, name, pickled, tuple(different.values()))


def with_arguments(definition: Definition, arguments: Sequence[Definition]) -> Definition:
    """Return the definition of the same function, with these large arguments as parts."""
    parts = {part.digest: part for part in (*definition.parts, *arguments)}
    digest = define("", Payload(definition.digest + b"".join(parts), ())).digest
    return msgspec.structs.replace(definition, digest=digest, parts=tuple(parts.values()))


def with_classes(definition: Definition, classes: Iterable[PickledClass]) -> Definition:
    """Return the definition of the same function, with the classes of its arguments."""
    pickled = definition.payload
    buffers = [memoryview(view_of(buffer)) for buffer in pickled.buffers]
    brought = [(each.digest, each.data) for each in classes]
    together = _WithClasses(brought, pickled.data, buffers)
    return define(definition.name, payload.dump(together), definition.parts)


class DefinitionCache:
    """Creates the definitions of a client, and reuses each while nothing about it changes.

    Parameters
    ----------
    define_value
        Returns the definition of a large global value in its current state.
    owner
        Distinguishes this program from others that use the same engines.

    Attributes
    ----------
    variables
        Assigns versions to the global values.
    """

    def __init__(
        self,
        define_value: Callable[[object, Payload], Definition] = lambda _, pickled: define(
            "data", pickled
        ),
        owner: str = "",
    ) -> None:
        self._define_value = define_value
        self.variables = SentVariables(owner)
        # By the id of the code, or of the function itself if it is pickled by name.
        self._kept: OrderedDict[int, _ByValue | _ByName] = OrderedDict()
        self._kept_bytes = 0
        self._objects: LRU[tuple[int, ...], _Held] = LRU(_OBJECTS_MAX)
        self._user_modules = user_modules.current()
        self._latest_ids: tuple[object, Set[int]] = (None, set())  # see `ids_reached_by`
        self._run_there: set[FunctionName] = set()
        self._with_modules: dict[tuple[Digest, int], Definition] = {}
        self._modules_alone: dict[int, Definition] = {}  # by the id of `Modules`

    def known(self, function: object) -> Definition | None:
        """Return the definition of a function if nothing has changed since it was made.

        Any thread may call this at any time. It runs for each task.
        """
        if user_modules.current() is not self._user_modules:
            return None
        if type(function) is not FunctionType:
            held = self._objects.get(_key_of(function))
            return held.definition if held is not None and held.is_unchanged() else None
        kept = self._kept.get(id(function.__code__)) or self._kept.get(id(function))
        return kept.definition if kept is not None and kept.holds(function) else None

    def ids_reached_by(self, function: object) -> Set[int]:
        """Return at least the ids of a function's members, just after its definition."""
        kept: _ByValue | _ByName | _Held | None
        if type(function) is FunctionType:
            kept = self._kept.get(id(function.__code__)) or self._kept.get(id(function))
            if kept is not None and kept.is_for(function):
                return kept.members.keys()
        elif (kept := self._objects.get(_key_of(function))) is not None:
            return kept.watch.members.keys()
        key, ids = self._latest_ids
        return ids if key == _key_of(function) else members_of(function).keys()

    def definition_of(self, function: Callable[..., object] | Reference) -> Definition:
        """Return the definition of a callable or a `Reference` in its current state.

        Raises
        ------
        SerializationError
            If it refers to something that cannot be pickled. The message names it. Global
            values that cannot be pickled are not an error; they are not sent.
        TypeError
            If it is a coroutine function.
        """
        own = user_modules.current()
        if own is not self._user_modules:
            self._forget_all(own)
        if (known := self.known(function)) is not None:
            return known
        if isinstance(function, Reference):
            return self._pickled(function)[0]
        if not isinstance(function, FunctionType):
            return self._of_object(function)
        if function.__code__.co_flags & CO_COROUTINE:
            raise TypeError(_coroutine_text(_name_of(function)))
        values = list(values_read_by(function))
        warn_of_seeded_rng(function.__name__, values)
        self._run_there.update(functions_among(values))
        self._run_there.add((function.__module__, function.__qualname__))
        constants = constants_among(values, self._run_there)
        warn_of_assignments(function.__name__, constants)
        constants = cheap_to_check(constants)
        if is_importable(function):
            definition = self.with_modules(
                named_definition(function.__module__, function.__qualname__)
            )
            self._keep(id(function), _ByName(function, constants, definition))
            return definition
        # First, because another thread may change something now.
        watch = Snapshot(function, _WATCHED_BYTES_MAX)
        self._forget(id(function.__code__))
        definition, variables = self._pickled(function)
        if user_modules.want(watch.imports):
            definition, variables = self._pickled(function)  # which brings them along
        if watch.is_complete and definition.payload.nbytes <= _CACHED_BYTES_MAX:
            kept = _ByValue(function, watch, constants, variables, definition)
            self._keep(id(function.__code__), kept)
        return definition

    def _of_object(self, function: Callable[..., object]) -> Definition:
        """Return the definition of anything else that can be called, such as a method."""
        watch = Snapshot(function)  # first, because another thread may change something now
        self._objects.pop(_key_of(function), None)
        wrapped = copyable(function) if watch.is_complete else None
        definition, variables = self._pickled(function, wrapped)
        if watch.is_complete and definition.payload.nbytes <= _CACHED_BYTES_MAX:
            self._objects.put(_key_of(function), _Held(function, watch, variables, definition))
        return definition

    def _pickled(
        self, function: Callable[..., object] | Reference, wrapped: Copyable | None = None
    ) -> tuple[Definition, SentTogether]:
        """Return a new definition, and the variables that are in it."""
        name = printable(_name_of(function))
        if type(function) is not FunctionType:
            warn_of_generators(name, held_by(function), function)
        try:
            splitter = Splitter(self.variables)
            carried = data_carried_by(function)
            pickled, graphs = splitter.dump(wrapped or function, carried, self._place)
            definition = self.with_modules(define(name, pickled, parts_of(graphs)))
            self._latest_ids = (_key_of(function), set[int]().union(*splitter.members))
            versioned = (
                each for each in graphs if each.version not in ("", COPY) and not each.part
            )
            variables = [Variable(each.version, each.value) for each in versioned]
            return definition, SentTogether(self.variables, variables)
        except SerializationError as error:
            raise SerializationError(f"function {name}, {error}") from error

    def _place(self, graph: Graph) -> GraphPart | None:
        """Return the part for a global value if it is large."""
        if not graph.is_large:
            return None
        return GraphPart(self._define_value(graph.value, graph.pickled), graph.version == COPY)

    def with_modules(self, definition: Definition) -> Definition:
        """Return a definition that brings along the user's own modules that it may need."""
        own = user_modules.current()
        if own is not self._user_modules:
            self._forget_all(own)
        pickled = definition.payload
        modules = own.needed_by(pickled.data or bytes(view_of(pickled.buffers[0])))
        if modules is NO_MODULES:
            return definition
        if definition.parts:  # which keep the user's large data alive
            return self._together(definition, modules)
        key = (definition.digest, id(modules))
        found = self._with_modules.get(key)
        if found is None:
            if len(self._with_modules) >= DEFINITIONS_MAX:
                self._with_modules.clear()
            found = self._with_modules[key] = self._together(definition, modules)
        return found

    def _together(self, definition: Definition, modules: Modules) -> Definition:
        """Return the definition of a function that comes with its modules."""
        alone = self._modules_alone.get(id(modules))
        if alone is None:
            alone = self._modules_alone[id(modules)] = define("modules", payload.dump(modules))
        brought: Modules | Part = modules
        parts = definition.parts
        if alone.payload.nbytes > _MODULES_BYTES_MAX:
            brought, parts = Part(alone.digest), (*parts, alone)
        pickled = definition.payload
        buffers = [memoryview(view_of(buffer)) for buffer in pickled.buffers]
        together = _WithModules(brought, pickled.data, buffers)
        return define(definition.name, payload.dump(together), parts)

    def _forget_all(self, own: user_modules.UserModules) -> None:
        """Forget all definitions, because the user's own modules have changed."""
        self._user_modules = own
        self._kept.clear()
        self._kept_bytes = 0
        self._objects.clear()
        self._with_modules.clear()
        self._modules_alone.clear()

    def _forget(self, key: int) -> None:
        if (before := self._kept.pop(key, None)) is not None:
            self._kept_bytes -= before.nbytes

    def _keep(self, key: int, kept: _ByValue | _ByName) -> None:
        self._forget(key)
        self._kept_bytes += kept.nbytes
        self._kept[key] = kept
        while len(self._kept) > DEFINITIONS_MAX or (
            self._kept_bytes > _KEPT_BYTES_MAX and len(self._kept) > 1
        ):
            self._kept_bytes -= self._kept.popitem(last=False)[1].nbytes


def _key_of(function: object) -> tuple[int, ...]:
    """Return a key that identifies an object, or one method of an object."""
    if type(function) is MethodType:
        return (id(function.__self__), id(function.__func__))
    return (id(function),)


class _Held(NamedTuple):
    """The definition of an object that can be called."""

    function: object  # keeps it alive, so that its id is not reused
    watch: Snapshot
    variables: SentTogether
    definition: Definition

    def is_unchanged(self) -> bool:
        return self.watch.is_unchanged() and self.variables.are_latest()


def _name_of(function: Callable[..., object] | Reference) -> str:
    """Return the name of a function for users; for a partial, that of the inner function."""
    if isinstance(function, Reference):
        return function.name
    if isinstance(function, partial):
        return _name_of(function.func)
    name: str | None = getattr(function, "__name__", None)
    owner = getattr(function, "__self__", None)
    if name is None:
        return type(function).__name__
    if owner is None or isinstance(owner, ModuleType):
        return name
    kind = owner if isinstance(owner, type) else type(owner)
    return f"{kind.__name__}.{name}"


def _coroutine_text(name: str) -> str:
    return (
        f"{name} is a coroutine function (async def), and engines only call ordinary functions."
        f" Write one that runs it, such as: lambda *args: asyncio.run({name}(*args))"
    )


class _WithModules:
    """A pickled function, and the modules that must be importable when it is unpickled."""

    def __init__(
        self, modules: Modules | Part, data: bytes, buffers: Sequence[memoryview]
    ) -> None:
        self.modules = modules
        self.pickled = Payload(data, buffers)

    def __reduce__(self) -> tuple[object, ...]:
        return (_WithModules, (self.modules, *self.pickled))


class _WithClasses:
    """A pickled function, and the pickled classes that the arguments of its calls need."""

    def __init__(
        self,
        classes: Sequence[tuple[Digest, bytes]],
        data: bytes,
        buffers: Sequence[memoryview],
    ) -> None:
        self.classes = classes
        self.pickled = Payload(data, buffers)

    def __reduce__(self) -> tuple[object, ...]:
        return (_WithClasses, (self.classes, *self.pickled))


class _ByName:
    """The definition of a function that can be imported."""

    nbytes = 0  # not worth counting

    def __init__(
        self, function: FunctionType, constants: list[ModuleConstant], definition: Definition
    ) -> None:
        self.definition = definition
        self._function = function
        self._constants = constants
        self._module = sys.modules[function.__module__]
        self.members: Members = {}

    def is_for(self, function: FunctionType) -> bool:
        return function is self._function

    def holds(self, function: FunctionType) -> bool:
        if function is not self._function or not _are_unchanged(self._constants):
            return False
        is_as_it_was = (
            getattr(self._module, function.__qualname__, None) is function
            and sys.modules.get(function.__module__) is self._module
            and not is_any_by_value()
        )
        return is_as_it_was or is_importable(function)


class _ByValue:
    """The definition of a function by value, and everything that it was made of.

    A function that is created repeatedly, such as a lambda in a loop, is a new object with the
    same code. So this compares the parts of the function and not the function itself.
    """

    def __init__(
        self,
        function: FunctionType,
        watch: Snapshot,
        constants: list[ModuleConstant],
        variables: SentTogether,
        definition: Definition,
    ) -> None:
        self.definition = definition
        self.nbytes = watch.nbytes + sum(part.payload.nbytes for part in definition.parts)
        self._variables = variables
        self._code = function.__code__  # keeps it alive, so that its id is not reused
        self._globals = function.__globals__
        self._name = (function.__qualname__, function.__module__)
        self._own = own_parts(function)
        self._watch = watch
        self.members = watch.members
        self._constants = constants
        self._is_by_choice = goes_by_value(function.__module__)

    def is_for(self, function: FunctionType) -> bool:
        if (
            function.__code__ is not self._code
            or function.__globals__ is not self._globals
            or (function.__qualname__, function.__module__) != self._name
            or (self._is_by_choice and not goes_by_value(function.__module__))
        ):
            return False
        if self._own or has_own_parts(function):
            return are_same(own_parts(function), self._own)
        return True

    def holds(self, function: FunctionType) -> bool:
        return (
            self.is_for(function)
            and self._watch.is_unchanged()
            and self._variables.are_latest()
            and _are_unchanged(self._constants)
        )


def _are_unchanged(constants: list[ModuleConstant]) -> bool:
    """Return whether the program has not assigned to these since; if so, it is warned."""
    return not constants or all(each.is_unchanged() for each in constants)


# -- on the engine ------------------------------------------------------------------------


class DefinedFunction:
    """A definition on the engine, which is unpickled at its first use.

    Attributes
    ----------
    has_parts
        Whether it has parts: large values for the function or its calls.
    """

    def __init__(
        self,
        injected_globals: InjectedGlobals,
        name: str,
        data: bytes,
        frames: Sequence[Buffer],
        parts: Mapping[Digest, DefinedFunction] | None = None,
    ) -> None:
        self.name = name
        self._injected_globals = injected_globals
        self._parts = (
            _parts if parts is None else parts
        )  # None: it belongs to another definition
        self.has_parts = bool(self._parts)
        self._pickled: Payload | None = Payload(data, tuple(frames))
        self._is_for_many = False
        self._loaded: object = None
        self._globals = self._present = Globals({}, {})  # as loaded, and for the present task
        self._modules = NO_MODULES
        self._classes: list[BroughtClass] = []  # keeps them for the arguments of calls
        self._inner: Payload | None = None  # of a function: without its modules and classes
        self._again: Payload | None = None  # to unpickle for each further task
        self._copyable: Copyable | None = None  # a faster way to do that
        self._carries_globals = False

    def value(self) -> object:
        """Return the value of a part, which is the same object each time."""
        if self._pickled is not None:
            self._load(self._pickled)
        return self._loaded

    def copy(self) -> object:
        """Return a new copy of a part that is never used with `value`."""
        assert self._pickled is not None
        data, frames = self._pickled
        if not self._is_for_many:
            frames = for_many_readers(frames)
            self._pickled, self._is_for_many = Payload(data, frames), True
        own = own_views_of(frames, are_ours=False)
        return payload.load(data, own, are_ours=True)

    def load_call(self, data: bytes, buffers: Sequence[Buffer]) -> object:
        """Unpickle the arguments of a call."""
        global _parts
        before, _parts = _parts, self._parts
        try:
            return payload.load(data, buffers, are_ours=True)
        finally:
            _parts = before

    def resolve(self) -> Callable[..., object]:
        """Return the function, ready to be called in the current namespace.

        If unpickling or importing it fails, this raises the error, and again at the next call.
        """
        if importable.modules is not self._modules:
            importable.use(self._modules)
        self._present = self._globals
        if self._pickled is not None:
            self._load(self._pickled, is_function=True)
        elif self._again is not None:
            self._load_again(self._again)
        function = self._loaded
        self.inject()
        if isinstance(function, Reference):
            function = function.resolve(self._injected_globals.namespace)
        return cast("Callable[..., object]", function)

    @property
    def reusable(self) -> Callable[..., object] | None:
        """The function, if the next task may call it without another `resolve`."""
        is_settled = self._pickled is None and self._again is None
        if not is_settled or isinstance(self._loaded, Reference):
            return None
        return cast("Callable[..., object]", self._loaded)

    def inject(self) -> None:
        """Assign the values that came with it, because another function may have others."""
        injected, withheld = self._present
        if injected:
            self._injected_globals.inject(injected)
        if withheld:
            self._injected_globals.withhold(withheld)

    def adopt_globals(self) -> None:
        """Use the global values of a copy that was just unpickled, for the present task.

        Only the functions of `functools.cache` stay, with the results that they have kept.
        """
        injected, withheld = self._globals
        namespace = self._injected_globals.namespace
        copies = {
            name: namespace[name]
            for name, value in injected.items()
            if type(value) is not CACHED and name in namespace
        }
        self._present = Globals(injected | copies, withheld)
        self.inject()

    def unload(self) -> None:
        """Forget the function, whose modules are dropped; the next call unpickles it again."""
        self._loaded, self._pickled, self._again = None, self._inner, None
        self._copyable = None

    def clear(self) -> None:
        """Forget the function and its global values, if it can be unpickled again."""
        if self._inner is not None:
            self.unload()
            self._globals = self._present = Globals({}, {})

    def _load(self, pickled: Payload, *, is_function: bool = False) -> None:
        with self._loading(self._globals):
            # A definition that may be unpickled again must not modify its buffers.
            loaded = payload.load(*pickled, are_ours=not is_function and self._inner is None)
            if type(loaded) is _WithClasses:
                self._classes = [bring(*each) for each in loaded.classes]
                pickled = loaded.pickled
                loaded = payload.load(*pickled)
            if type(loaded) is _WithModules:
                self._modules = cast("Modules", loaded.modules)
                importable.use(self._modules)
                self._inner = pickled = loaded.pickled
                self._modules.functions.add(self)
                loaded = payload.load(*self._inner)
        wrapped = loaded if type(loaded) is Copyable else None
        if wrapped is not None:
            loaded, wrapped.function = wrapped.function, None
        if isinstance(loaded, Named):
            loaded = _import(loaded)
        elif is_function and _is_small(pickled) and may_change(loaded):
            self._again = pickled
            self._carries_globals = _overlaps(loaded, self._globals.injected.values())
            namespace = self._injected_globals.namespace
            if wrapped and not self._carries_globals and wrapped.can_share_code(namespace):
                self._copyable = wrapped
        self._loaded, self._pickled = loaded, None
        if is_function and _is_small(pickled):
            self._inner = pickled

    def _load_again(self, pickled: Payload) -> None:
        """Unpickle the function as it was sent. Global values stay, unless it carries some."""
        self._loaded = None  # frees its memory first
        if self._copyable:
            self.inject()  # a `__setstate__` needs its class and globals as they were sent
        with self._loading(None):
            loaded = self._copyable.copy() if self._copyable else payload.load(*pickled)
        self._loaded = loaded.function if type(loaded) is Copyable else loaded
        if self._carries_globals:
            self.adopt_globals()

    @contextlib.contextmanager
    def _loading(self, collected: Globals | None) -> Iterator[None]:
        """Provide what is needed to unpickle this definition."""
        global _parts
        injected_globals = self._injected_globals
        before = use_injected_globals(injected_globals), injected_globals.collected, _parts
        injected_globals.collected, _parts = collected, self._parts
        try:
            yield
        finally:
            use_injected_globals(before[0])
            injected_globals.collected, _parts = before[1:]


def _overlaps(function: object, values: Collection[object]) -> bool:
    """Return whether a function's carried objects overlap globals or closures of helpers."""
    if any(type(each) is Variable and each.version == COPY for each in values):
        return True
    helpers = tuple(each for each in values if type(each) is FunctionType)
    closures = members_of(helpers, is_carried=True)
    return bool(closures) and overlap(closures, members_of(function, is_carried=True))


def _is_small(pickled: Payload) -> bool:
    """Whether unpickling costs little; the memory of large arrays does not count."""
    block = pickled.data or view_of(pickled.buffers[0])
    return memoryview(block).nbytes <= VALUE_BYTES_MAX


class FunctionTable:
    """The functions that an engine knows.

    Parameters
    ----------
    namespace
        The globals of functions by value, including those that arrive inside arguments.
    """

    def __init__(self, namespace: dict[str, object]) -> None:
        self._injected_globals = set_namespace(namespace)
        self._known: KnownDefinitions[DefinedFunction] = KnownDefinitions()

    def define(
        self,
        digest: Digest,
        name: str,
        data: bytes,
        frames: Sequence[Buffer] = (),
        parts: Sequence[Digest] = (),
    ) -> None:
        """Store a definition when it arrives, without unpickling it."""
        known = {part: self._known.look_up(part) for part in parts if part in self._known}
        defined = DefinedFunction(self._injected_globals, name, data, frames, known)
        self._known.put(digest, defined, Payload(data, frames).nbytes, parts)

    def clear(self) -> None:
        """Free the objects that came with functions, which may keep files open."""
        for digest in list(self._known):
            with contextlib.suppress(KeyError):  # the I/O thread has dropped it
                self._known.look_up(digest).clear()

    def find(self, digest: Digest) -> DefinedFunction:
        """Return the definition for a task that arrives. Call its `resolve` when the task runs.

        Raises
        ------
        UnknownFunction
            If the definition is unknown.
        """
        return self._known.get(digest)

    def resolve(self, digest: Digest) -> Callable[..., object]:
        """Return the function itself, for tasks that run in order of arrival."""
        return self._known.get(digest).resolve()


def _import(named: Named) -> object:
    found: object = importlib.import_module(named.module)
    for name in named.qualname.split("."):
        found = getattr(found, name)
    return found
