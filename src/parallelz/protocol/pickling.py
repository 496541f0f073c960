"""Pickles what pickle alone cannot: functions by value, memoryviews, types of users.

A function that the receiver can import is pickled by name, which needs nothing from this
module. Any other function is pickled *by value*: its code, defaults, closure and source lines,
and the values of the global names that its code reads. On the receiving side,

* a function of ``__main__`` uses the namespace of the engine (on a client: ``__main__``) as its
  globals. The names that came with it are *supplied*: assigned there, unless the user has set
  them. A later function can supply another value for a supplied name, but never for a name that
  the user has set;
* a function from another module, such as a lambda in a library, has separate globals, so that
  names of users do not affect libraries.

A global value that cannot be pickled is not sent. If the function then raises a `NameError` on
the engine, a hint explains why.

Modules that the user has registered with cloudpickle (`register_pickle_by_value`) count as not
importable.
"""

from __future__ import annotations

import array
import builtins
import contextlib
import dis
import functools
import io
import math
import pickle
import sys
from collections.abc import Callable
from types import (
    BuiltinFunctionType,
    CellType,
    CodeType,
    FunctionType,
    MethodType,
    ModuleType,
    resolve_bases,
)
from typing import Any, NamedTuple, Protocol

import cloudpickle
from cloudpickle import list_registry_pickle_by_value

from parallelz.ids import Digest, digest_of
from parallelz.protocol import left_behind
from parallelz.protocol.arrays import with_fixed_arrays
from parallelz.protocol.class_states import with_mark
from parallelz.protocol.code import reduce_code
from parallelz.protocol.decorated import (
    CACHED,
    is_dispatcher,
    reduce_cached,
    reduce_cached_property,
    reduce_dispatcher,
    reduce_dispatching_method,
)
from parallelz.protocol.generators import warn_of_generators
from parallelz.protocol.left_behind import reduce_left
from parallelz.protocol.own_modules import is_own
from parallelz.protocol.reducers import (
    MAIN_MODULES,
    RUN_PATH,
    by_class,
    by_name,
    import_attribute,
    reducers,
)
from parallelz.protocol.shipped_globals import note_shipped
from parallelz.protocol.source_lines import show_source, source_of
from parallelz.protocol.supplies import MISSING, Globals, current_supplies
from parallelz.protocol.variables import Variable, can_change, plain
from parallelz.signal_errors import pass_on_signal_error

VALUE_BYTES_MAX = 1024 * 1024
"""A larger global value, pickled, is sent once and separately from its functions."""


class Share(Protocol):
    """How functions share the global values that are sent with them."""

    def place(self, value: object) -> object:
        """Return a placeholder for a large value, which is sent once and separately."""
        ...

    def mark(self, value: object, digest: bytes) -> object:
        """Return a small value that tasks may change, so that the receiver recognizes it."""
        ...


_LOADS = ("LOAD_GLOBAL", "LOAD_NAME", "LOAD_FROM_DICT_OR_GLOBALS")
_EVERYWHERE = {"__name__", "__builtins__", "__spec__", "__loader__", "__package__", "__doc__"}


# -- what a function is made of -----------------------------------------------------------


class FunctionState(NamedTuple):
    """What is set on a function after its creation, because it may refer to the function."""

    name: str
    qualname: str
    module: str | None
    doc: str | None
    defaults: tuple[object, ...] | None
    kwdefaults: dict[str, object] | None
    cells: dict[int, object]  # contents of the closure, without empty cells
    attributes: dict[str, object]
    supplied: dict[str, object]
    withheld: dict[str, str]
    source: tuple[str, int, str]  # file name, number of the first line, the lines


def is_any_by_value() -> bool:
    """Return whether the user has registered any module to go by value."""
    return bool(list_registry_pickle_by_value())


def goes_by_value(module_name: str | None) -> bool:
    """Return whether the user has registered this module or its package to go by value."""
    registered = list_registry_pickle_by_value()
    if not registered or module_name is None:
        return False
    return any(f"{module_name}.".startswith(f"{name}.") for name in registered)


def is_importable(code: FunctionType | type) -> bool:
    """Return whether another process can get this function or class by importing its module."""
    if code.__module__ in MAIN_MODULES or goes_by_value(code.__module__):
        return False
    module = sys.modules.get(code.__module__)
    if module is None or getattr(module, "__spec__", None) is None:
        return False
    found: object = module
    for name in code.__qualname__.split("."):
        found = getattr(found, name, None)
    return found is code


@functools.lru_cache(maxsize=1024)
def global_names(code: CodeType) -> tuple[str, ...]:
    """Return the global names that code reads, including inner functions, in order of use."""
    names = dict.fromkeys(
        step.argval for step in dis.get_instructions(code) if step.opname in _LOADS
    )
    for constant in code.co_consts:
        if isinstance(constant, CodeType):
            names.update(dict.fromkeys(global_names(constant)))
    return tuple(name for name in names if name not in _EVERYWHERE)


def submodules_of(module: ModuleType, code: CodeType) -> list[str]:
    """Return the imported submodules of `module` that the code may use as attributes."""
    words = words_of(code)
    start = len(module.__name__) + 1
    names = list(sys.modules)
    return [
        name
        for name in _inside_package(module.__name__, len(names), names[-1])
        if words.issuperset(name[start:].split("."))
    ]


@functools.lru_cache(maxsize=256)
def _inside_package(package: str, _count: int, _last: str) -> tuple[str, ...]:
    """Return the imported modules in a package; the other arguments change with each import."""
    prefix = package + "."
    return tuple(name for name in list(sys.modules) if name.startswith(prefix))


@functools.lru_cache(maxsize=1024)
def words_of(code: CodeType) -> frozenset[str]:
    """Return the names that the code, and code inside it, uses for globals and attributes."""
    inner = (
        words_of(constant) for constant in code.co_consts if isinstance(constant, CodeType)
    )
    return frozenset(code.co_names).union(*inner)


def _home_of(function: FunctionType) -> str | None:
    """Return the name of the module whose globals the function reads.

    For a function that a decorator such as ``contextmanager`` returned, ``__module__`` names
    the module of the decorated function instead.
    """
    if hasattr(function, "__wrapped__"):
        return function.__globals__.get("__name__")
    return function.__module__


def _globals_to_send(
    function: FunctionType, home: str | None, share: Share | None
) -> tuple[dict[str, object], dict[str, str]]:
    """Return the global values to send with a function, and why others are not sent."""
    supplied: dict[str, object] = {}
    withheld: dict[str, str] = {}
    for name in global_names(function.__code__):
        value = function.__globals__.get(name, MISSING)
        if (
            value is MISSING
        ):  # a builtin, a name that the engine has, or an error to raise there
            if home in MAIN_MODULES:
                withheld[name] = ""  # it may have come with an earlier function
            continue
        if isinstance(value, ModuleType):
            submodules = submodules_of(value, function.__code__)
            supplied[name] = _Package(value, submodules) if submodules else value
            continue
        if isinstance(value, FunctionType | type):
            supplied[name] = value
            continue
        if (module := _module_with(name, value)) is not None:
            supplied[name] = _Attribute(module, name)
            continue
        try:
            supplied[name] = _data_to_send(value, share, is_of_main=home in MAIN_MODULES)
        except Exception as error:  # noqa: BLE001 - the user's __reduce__ may raise anything
            pass_on_signal_error(error)
            if home in MAIN_MODULES or goes_by_value(home):
                withheld[name] = f"cannot be pickled ({error})"
            else:
                supplied[name] = _Attribute(home, name)
    return supplied, withheld


def _reduce_function(
    function: FunctionType, own_globals: dict[int, dict[str, object]], share: Share | None
) -> tuple[object, ...]:
    own = None
    home = _home_of(function)
    if home not in MAIN_MODULES:
        # Use one dict for all functions of a module, so that they share their globals.
        own = own_globals.setdefault(id(function.__globals__), {"__name__": home})
    cells = _contents_of_cells(function)
    for content in cells.values():
        _refuse(content)
    supplied, withheld = _globals_to_send(function, home, share)
    values = _values_of(function, cells) | plain(supplied)
    warn_of_generators(function.__name__, values, function)
    if home in MAIN_MODULES:
        note_shipped(function, global_names(function.__code__))
    state = FunctionState(
        function.__name__,
        function.__qualname__,
        function.__module__,
        function.__doc__,
        function.__defaults__,
        function.__kwdefaults__,
        cells,
        dict(vars(function)),
        supplied,
        withheld,
        source_of(function),
    )
    made_of = (function.__code__, own, len(function.__closure__ or ()))
    return (_make_function, made_of, tuple(state), None, None, _set_function)


def _contents_of_cells(function: FunctionType) -> dict[int, object]:
    """Return the values in a function's closure by their positions."""
    cells = {}
    for number, cell in enumerate(function.__closure__ or ()):
        with contextlib.suppress(ValueError):  # an empty cell: the variable has no value yet
            cells[number] = cell.cell_contents
    return cells


def _refuse(value: object) -> None:
    """Raise TypeError if a function uses a client of its program itself."""
    if type(value) in left_behind.kinds:
        raise TypeError(left_behind.NOT_SENT)


def _values_of(function: FunctionType, cells: dict[int, object]) -> dict[str, object]:
    """Return the contents of a function's cells and its defaults, by name."""
    names = function.__code__.co_freevars
    values = {names[number]: value for number, value in cells.items()}
    values |= function.__kwdefaults__ or {}
    if function.__defaults__:
        arguments = function.__code__.co_varnames[: function.__code__.co_argcount]
        values |= zip(
            arguments[-len(function.__defaults__) :], function.__defaults__, strict=True
        )
    return values


def _make_function(
    code: CodeType, own: dict[str, object] | None, cell_count: int
) -> FunctionType:
    namespace = current_supplies().namespace
    if own is not None:
        # C code that imports something, such as numpy's, expects it there.
        own.setdefault("__builtins__", builtins)
        namespace = own
    cells = tuple(CellType() for _ in range(cell_count))
    return FunctionType(code, namespace, None, None, cells)


def _set_function(function: FunctionType, values: tuple[object, ...]) -> None:
    state = FunctionState(*with_fixed_arrays(values))  # type: ignore[misc]
    function.__name__ = state.name
    function.__qualname__ = state.qualname
    function.__module__ = state.module or "__main__"
    function.__doc__ = state.doc
    function.__defaults__ = state.defaults
    function.__kwdefaults__ = state.kwdefaults
    vars(function).update(state.attributes)
    for number, content in state.cells.items():
        assert function.__closure__ is not None
        function.__closure__[number].cell_contents = content
    show_source(*state.source)
    supplies = current_supplies()
    if function.__globals__ is supplies.namespace:
        supplies.take(Globals(state.supplied, state.withheld))
    else:
        function.__globals__.update(state.supplied)
        supplies.explain(state.withheld)


# -- the picklers -------------------------------------------------------------------------


class ByValuePickler(cloudpickle.Pickler):  # type: ignore[misc]
    """Pickles functions and classes by value if they cannot be imported.

    Parameters
    ----------
    reduce_class
        Returns how to create a class, or None if this pickler has to know.

    Attributes
    ----------
    has_functions
        Whether it has met a function that goes by value.
    """

    has_functions = False

    def __init__(
        self,
        file: io.BytesIO,
        buffer_callback: Callable[[pickle.PickleBuffer], object],
        share: Share | None = None,
        reduce_class: Callable[[type], object] = lambda _: None,
    ) -> None:
        super().__init__(file, protocol=5, buffer_callback=buffer_callback)
        self._reduce_class = reduce_class
        if RUN_PATH in sys.modules:  # as with __main__, receivers cannot import it
            cloudpickle.register_pickle_by_value(sys.modules[RUN_PATH])
        self._own_globals: dict[int, dict[str, object]] = {}
        self._share = share
        self._reducers = reducers(is_bare=False)
        if share is not None:  # otherwise it is not a function that is sent
            self._reducers = self._reducers | dict.fromkeys(left_behind.kinds, reduce_left)

    def reducer_override(self, obj: object) -> object:
        """Return, for pickle, how to create an equal object, or NotImplemented."""
        kind = type(obj)
        if kind is FunctionType and not is_importable(obj):  # type: ignore[arg-type]
            if is_dispatcher(obj):  # type: ignore[arg-type]
                return reduce_dispatcher(obj)
            return self._reduce_function(obj)  # type: ignore[arg-type]
        if kind in _REDUCERS:
            return _REDUCERS[kind](obj)
        if kind is CACHED and not is_importable(obj):  # type: ignore[arg-type]
            inside = obj.__wrapped__  # type: ignore[attr-defined]
            is_by_value = type(inside) is FunctionType and not is_importable(inside)
            return reduce_cached(obj, self._reduce_function(inside) if is_by_value else None)
        if kind in (MethodType, BuiltinFunctionType):
            # If nothing else works, cloudpickle handles more cases than pickle.
            return by_name(obj) or by_class(obj) or super().reducer_override(obj)  # type: ignore[arg-type]
        if kind in self._reducers:
            return self._reducers[kind](obj)
        if issubclass(kind, type):
            return self._reduce_class(obj) or self._reduce_whole_class(obj)  # type: ignore[arg-type]
        return super().reducer_override(obj) if kind is FunctionType else NotImplemented

    def _reduce_whole_class(self, kind: object) -> object:
        found = super().reducer_override(kind)
        if type(found) is not tuple or len(found) == 2:  # by name, or built in
            return found
        found[2][0].pop("__slotnames__", None)  # which pickle has noted there
        if "__slots__" in vars(kind):
            found = _with_slots(kind, found)
        return self._mark_class(kind, found)

    def _mark_class(self, kind: object, found: tuple[Any, ...]) -> object:
        digest = _digest_of_state(found[2])
        return with_mark(kind, found, digest, is_in_function=self._share is not None)

    def _reduce_function(self, function: FunctionType) -> tuple[object, ...]:
        self.has_functions = True
        return _reduce_function(function, self._own_globals, self._share)


class _StateProbe(ByValuePickler):
    """Reads the state of a class, to notice each change.

    Other classes have states of their own. Nor do the global variables of the program belong to
    it, which the receiver assigns anyway.
    """

    def __init__(self, scale: Scale) -> None:
        super().__init__(scale, scale.add_buffer, reduce_class=lambda kind: (id, (id(kind),)))  # type: ignore[arg-type]
        self._reducers = self._reducers | dict.fromkeys(left_behind.kinds, reduce_left)

    def _reduce_function(self, function: FunctionType) -> tuple[object, ...]:
        if _home_of(function) not in MAIN_MODULES:
            return super()._reduce_function(function)
        names = (function.__name__, function.__qualname__, function.__doc__)
        given = (function.__defaults__, function.__kwdefaults__, vars(function))
        state = (*names, *given, _contents_of_cells(function))
        return (id, (function.__code__,), state, None, None, None)


def _digest_of_state(state: object) -> Digest:
    """Return the digest of a class's state as cloudpickle has found it."""
    scale = Scale(sys.maxsize)
    try:
        _StateProbe(scale).dump(state)
    except Exception as error:  # noqa: BLE001 - the user's __reduce__ may raise anything
        pass_on_signal_error(error)
    return scale.digest()


def _with_slots(kind: Any, found: Any) -> object:  # noqa: ANN401 - as cloudpickle returns it
    """Let cloudpickle create a class with its slots, as it does not do by itself.

    Without them, the objects of the receiver have a ``__dict__``. The sender could not unpickle
    them, because its own have none.
    """
    match found:
        case (make, (metaclass, name, bases, dict(namespace), *rest), *others) if (
            metaclass is type(kind) and resolve_bases(bases) == kind.__bases__
        ):
            slots = {"__slots__": kind.__slots__}
            return (make, (metaclass, name, bases, namespace | slots, *rest), *others)
    return found  # by name, an enumeration, or a NamedTuple, which sets its own


def reduce_memoryview(view: memoryview) -> tuple[object, ...]:
    """Return how to make an equal, read-only view; contiguous memory is not copied."""
    if not _can_be_cast(view) and (array := _as_array(view)) is not None:
        return (_make_memoryview_of, (array,))
    flat = view.cast("B") if view.c_contiguous and view.nbytes else memoryview(view.tobytes())
    return (_make_memoryview, (pickle.PickleBuffer(flat), view.format, view.shape))


def _can_be_cast(view: memoryview) -> bool:
    """Whether a view of bytes can be made such a one."""
    try:
        memoryview(bytes(view.itemsize)).cast(view.format)  # type: ignore[call-overload]
    except (ValueError, TypeError):
        return False
    return view.ndim == 1 or view.nbytes > 0


def _as_array(view: memoryview) -> object:
    """Return an array of numpy that has the view's format and shape; None if there is none."""
    numpy = sys.modules.get("numpy")
    if numpy is None:
        return None
    try:
        return numpy.asarray(view, order="C")
    except ValueError:
        return None  # a format unknown to numpy


def _make_memoryview_of(array: Any) -> memoryview:  # noqa: ANN401 - of numpy
    return memoryview(array).toreadonly()


def _make_memoryview(buffer: memoryview, code: Any, shape: tuple[int, ...]) -> Any:  # noqa: ANN401
    view = memoryview(buffer).toreadonly()
    try:
        return view.cast(code) if len(shape) == 1 else view.cast(code, shape)
    except (ValueError, TypeError):
        return view  # neither memoryview nor numpy can create this format or shape


def _reduce_variable(variable: Variable) -> tuple[object, ...]:
    return (_find_variable, (variable.mark, variable.value))


def _find_variable(mark: str, value: object) -> Variable:
    return current_supplies().variable(mark, value)


_REDUCERS: dict[type, Callable[[Any], object]] = {
    CodeType: reduce_code,
    memoryview: reduce_memoryview,
    functools.cached_property: reduce_cached_property,
    functools.singledispatchmethod: reduce_dispatching_method,
    Variable: _reduce_variable,
}


class Raw:
    """Wraps bytes, a bytearray or an array.array to send its memory without a copy."""

    def __init__(self, obj: bytes | bytearray | array.array[int]) -> None:
        self._obj = obj

    def __reduce__(self) -> tuple[object, ...]:
        buffer = pickle.PickleBuffer(
            memoryview(self._obj).toreadonly()
        )  # copied on arrival if necessary
        if isinstance(self._obj, array.array):
            return (_make_array, (self._obj.typecode, buffer))
        return (_make_bytes if isinstance(self._obj, bytes) else bytearray, (buffer,))


def _make_array(typecode: str, buffer: memoryview) -> array.array[int]:
    made: array.array[int] = array.array(typecode)
    made.frombytes(memoryview(buffer).cast("B"))
    return made


def _make_bytes(buffer: memoryview | bytes) -> bytes:
    view = memoryview(buffer)
    if type(view.obj) is bytes and len(view.obj) == view.nbytes:
        return view.obj
    return bytes(view)


class _Package:
    """Wraps a package whose listed submodules must be imported as well."""

    def __init__(self, module: ModuleType, submodules: list[str]) -> None:
        self._module = module
        self._submodules = submodules

    def __reduce__(self) -> tuple[object, ...]:
        return (_import_package, (self._module, self._submodules))


def _import_package(module: ModuleType, submodules: list[str]) -> ModuleType:
    for name in submodules:
        try:
            __import__(name)
        except ImportError:
            continue  # if the code needs it, its own error is clearer
    return module


def _module_with(name: str, value: object) -> str | None:
    """Return the installed module of an object that was imported from it, as `os.environ`.

    A copy of the object would have no effect on its library, or could not work at all.
    """
    module = type(value).__module__
    if not isinstance(module, str) or module == "builtins" or is_own(module):
        return None
    while module:
        if vars(sys.modules.get(module, object)).get(name, MISSING) is value:
            return module
        module = module.rpartition(".")[0]
    return None


class _Attribute:
    """Replaces a global value that is not sent, because the receiver can import it."""

    def __init__(self, module: str | None, name: str) -> None:
        self._where = (module, name)

    def __reduce__(self) -> tuple[object, ...]:
        return (import_attribute, self._where)


# -- which global values stay at home -----------------------------------------------------


class _TooLarge(Exception):
    """Stops a measurement."""


class Scale:
    """A file that only measures what is written to it, and computes its digest."""

    def __init__(self, nbytes_max: int | None) -> None:
        self._left = math.inf if nbytes_max is None else nbytes_max
        self._written: list[bytes | memoryview] | None = None if nbytes_max is None else []

    def write(self, data: bytes) -> int:
        """Count bytes; raise an error if there are too many."""
        self._add(memoryview(data))
        return len(data)

    def add_buffer(self, buffer: pickle.PickleBuffer) -> None:
        """Count the bytes of a buffer; raise an error if there are too many."""
        self._add(buffer.raw())

    def digest(self) -> Digest:
        """Return the digest of everything, if there was a limit."""
        return digest_of(self._written or ())

    def _add(self, data: memoryview) -> None:
        self._left -= data.nbytes
        if self._left < 0:
            raise _TooLarge
        if self._written is not None:
            self._written.append(data)


class _Probe(ByValuePickler):
    """Measures a value and finds out whether it can be pickled; code counts as nothing."""

    def reducer_override(self, obj: object) -> object:
        inside = obj.__wrapped__ if type(obj) is CACHED else obj
        if isinstance(inside, FunctionType) and not is_importable(inside):
            # Not what it refers to, either, because that may be the same function.
            self.has_functions = True
            return (tuple, ())
        if isinstance(obj, type) and obj.__module__ in MAIN_MODULES:
            return (tuple, ((id(obj),),))
        return super().reducer_override(obj)

    def _mark_class(self, kind: object, found: tuple[Any, ...]) -> object:
        return found  # whose mark would need another probe


def _data_to_send(value: object, share: Share | None, *, is_of_main: bool) -> object:
    """Return a value, or what stands for it; raise if it cannot be pickled."""
    if type(value) in (int, float, bool, type(None)):
        return value
    _refuse(value)
    scale = Scale(None if share is None else VALUE_BYTES_MAX)
    probe = _Probe(scale, scale.add_buffer, share)  # type: ignore[arg-type]
    try:
        probe.dump(value)
    except _TooLarge:
        assert share is not None
        return share.place(value)
    # Nothing tells whether a function has changed, for example its closure.
    if share is None or not is_of_main or probe.has_functions or not can_change(value):
        return value
    return share.mark(value, scale.digest())
