"""Pickles the program's types that pickle only names, or that cloudpickle leaves incomplete.

Type aliases, type parameters and `NewType`s keep their identity, like sentinels. Those of
``type X[T] = ...`` and ``class C[T: B]`` are immutable, but may refer to themselves. So the
receiver runs such a statement, too, whose values are variables that it sets afterwards.
"""

from __future__ import annotations

import enum
import functools
import sys
from collections.abc import Callable
from types import resolve_bases
from typing import Any

from parallelz.serialize.inspection import goes_by_value
from parallelz.serialize.reducers.sentinels import known_as, name_of
from parallelz.serialize.reducers.table import MAIN_MODULES
from parallelz.system.python import internals

_STARS = {"TypeVar": "", "TypeVarTuple": "*", "ParamSpec": "**"}
_WITH_VALUE = {"TypeAliasType": "__value__", "NewType": "__supertype__"}
_KEYWORDS = ("bound", "default", "covariant", "contravariant", "infer_variance", "type_params")
LIMITS = ("__bound__", "__constraints__", "__default__")
KINDS = frozenset([*_STARS, *_WITH_VALUE, "ParamSpecArgs", "ParamSpecKwargs"])
"""The names of their classes, which `typing_extensions` has, too."""
_OF_ENUM = ("_name_", "_value_", "_sort_order_", "_inverted_", "__objclass__")
_Attributes = dict[str, object]
_Optional = Callable[[object, object], object]
"""Wraps a value for pickling, given a substitute that arrives if the value cannot."""


def reduce_type_form(form: Any) -> object:  # noqa: ANN401 - see `KINDS`
    """Return the reduce value of a type alias, type parameter or `NewType`.

    Return NotImplemented if the receiver can import it.
    """
    kind: Any = type(form)
    if kind.__name__ in ("ParamSpecArgs", "ParamSpecKwargs") and kind.__module__ == "typing":
        return (getattr, (form.__origin__, kind.__name__.removeprefix("ParamSpec").lower()))
    if not _is_by_value(form):
        return NotImplemented
    values: dict[str, object] = {}
    parameters = getattr(form, "__type_params__", ())
    if _is_declared(form):
        source = f"type _[{_declaration(form, values)}] = None"
    elif kind.__name__ == "TypeAliasType" and all(map(_is_declared, parameters)):
        listed = ", ".join(_declaration(each, values) for each in parameters)
        value = _variable(form, "__value__", values)
        source = f"type {form.__name__}{listed and f'[{listed}]'} = {value}"
    else:
        return _reduce_constructed(form)
    names = (name_of(form), *map(name_of, parameters))
    return (_declare, (names, source, form.__module__), values, None, None, _set_values)


def values_of(form: Any) -> dict[str, object] | None:  # noqa: ANN401 - any object
    """Return a dict with the type behind a user's alias, `NewType` or the like.

    For ``NewType("Id", int)``, it contains `int`. The forms are those in `KINDS`, without
    `TypeVar` and the parts of a `ParamSpec`. Return None for any other object, and for one that
    can be imported.
    """
    kind = type(form).__name__
    if kind not in (*_WITH_VALUE, "ParamSpec", "TypeVarTuple") or not _is_by_value(form):
        return None
    values: dict[str, object] = {}
    values[form.__name__] = _variable(form, _WITH_VALUE.get(kind, "__bound__"), values)
    return values


def limits_of(parameter: object) -> dict[str, object]:
    """Return the bound, the constraints and the default of a type parameter.

    One that cannot be evaluated is left out.
    """
    values: dict[str, object] = {}
    for attribute in LIMITS:
        _variable(parameter, attribute, values)
    return values


def _is_by_value(form: Any) -> bool:  # noqa: ANN401 - as above
    if type(form).__module__ not in ("typing", "typing_extensions"):
        return False
    home = form.__module__
    is_named = getattr(sys.modules.get(home), form.__name__, None) is form
    return home in MAIN_MODULES or goes_by_value(home) or not is_named


def _is_declared(form: object) -> bool:
    """Return whether this is a type parameter such as the ``T`` in ``class Box[T]``.

    The receiver recreates it by running the same syntax, not by calling `TypeVar`.
    """
    return type(form).__name__ in _STARS and form.__module__ == "typing"


def _variable(form: Any, attribute: str, values: dict[str, object]) -> str:  # noqa: ANN401
    """Store an attribute of a type alias or type parameter in `values`; return its key.

    Generated source uses that key as a variable. Python evaluates such an attribute lazily,
    which may fail. Then nothing is stored, and the name that was missing is returned.
    """
    name = f"_{form.__name__}{attribute}"
    try:
        values[name] = getattr(form, attribute, None)
    except (NameError, AttributeError) as error:  # a name that only type checkers import
        return error.name or name  # which the receiver lacks, too
    return name


def _declaration(parameter: Any, values: dict[str, object]) -> str:  # noqa: ANN401
    """Return the source of a type parameter, such as ``T: bound``.

    The values of its variables are added to `values`.
    """
    source = _STARS[type(parameter).__name__] + str(parameter.__name__)
    if values.get(bound := _variable(parameter, "__bound__", values), ...) is not None:
        source += f": {bound}"
    elif values.get(kinds := _variable(parameter, "__constraints__", values), ...):
        source += f": (*{kinds},)"
    if getattr(parameter, "has_default", bool)():
        source += f" = {_variable(parameter, '__default__', values)}"
    return source


def _declare(names: tuple[str, ...], source: str, module: str) -> object:
    def make() -> object:
        variables: dict[str, Any] = {"__name__": module}
        made: dict[str, Any] = {}
        exec(source, variables, made)
        (alias,) = made.values()
        forms = (alias, *alias.__type_params__)[-len(names) :]
        for name, form in zip(names, forms, strict=True):
            known_as(f"{name} variables", lambda: variables)
            known_as(name, functools.partial(lambda each: each, form))
        return forms[0]

    return known_as(names[0], make)


def _set_values(form: object, values: dict[str, object]) -> None:
    known_as(f"{name_of(form)} variables", dict).update(values)


def _reduce_constructed(form: Any) -> object:  # noqa: ANN401 - as above
    """Return a reduce value that recreates a type by a call like ``NewType("Id", int)``.

    The receiver makes it once, and gets the same object from later pickles.
    """
    kind: Any = type(form)
    if kind.__name__ in _WITH_VALUE:
        args: tuple[object, ...] = (getattr(form, _WITH_VALUE[kind.__name__]),)
    else:
        args = getattr(form, "__constraints__", ())
    found = {name: getattr(form, f"__{name}__", None) for name in _KEYWORDS}
    keywords = {name: each for name, each in found.items() if each not in (None, False, ())}
    make = functools.partial(kind, form.__name__, *args, **keywords)
    return (_construct, (name_of(form), make, form.__module__))


def _construct(name: str, make: functools.partial[Any], module: str) -> object:
    # These classes note the module of their caller.
    return known_as(name, lambda: eval("make()", {"__name__": module, "make": make}))


# -- what cloudpickle omits of slots and enumerations ---------------------------------


def completed(kind: Any, found: Any, optional: _Optional) -> object:  # noqa: ANN401
    """Add to cloudpickle's reduce value for a class (`found`) what cloudpickle omits.

    That concerns ``__slots__``, and the members of an enumeration.
    """
    if isinstance(kind, enum.EnumMeta):
        return _with_members(kind, found, optional)
    match found:
        case (make, (metaclass, name, bases, dict(namespace), *rest), *others):
            # A NamedTuple has other bases here, and sets its own slots.
            if "__slots__" in vars(kind) and resolve_bases(bases) == kind.__bases__:
                # Otherwise its objects get a ``__dict__``, which the sender cannot unpickle.
                namespace = namespace | {"__slots__": kind.__slots__}
            return (make, (metaclass, name, bases, namespace, *rest), *others)
        case _:
            return found


def attributes_of_members(kind: Any) -> dict[str, _Attributes]:  # noqa: ANN401 - an enumeration
    """Return the extra attributes of an enumeration's members, by the members' names.

    An example is the ``mass`` that ``Planet.__init__`` sets on each member. They must be
    shipped and hashed separately, because cloudpickle keeps only names and values.
    """
    found = {
        name: {key: value for key, value in vars(member).items() if key not in _OF_ENUM}
        for name, member in kind.__members__.items()
    }
    return {name: attributes for name, attributes in found.items() if attributes}


def state_of_members(kind: Any) -> list[tuple[str, str, object]]:  # noqa: ANN401 - any class
    """Return the values in an enumeration's members that may change; [] for other classes.

    Each entry has the name of the member, the name of the attribute, and the value.
    """
    if not isinstance(kind, enum.EnumMeta):
        return []
    members: Any = kind.__members__.items()
    values = [(name, "_value_", member._value_) for name, member in members]
    stored = attributes_of_members(kind).items()
    return [
        *(each for each in values if type(each[2]) not in (int, float, str, bytes)),
        *((name, key, value) for name, own in stored for key, value in own.items()),
    ]


def _with_members(kind: Any, found: Any, optional: _Optional) -> object:  # noqa: ANN401
    """Add to cloudpickle's reduce value for an enumeration (`found`) what it omits.

    That is aliases, flags of no or several bits, and the attributes of members. `optional`
    wraps each attribute, so that one which cannot be sent is left out.
    """
    make, (bases, name, qualname, _, *rest), (attributes, _), *_ = found
    values = {key: member._value_ for key, member in kind.__members__.items()}
    others = {key: each for key, each in attributes.items() if key not in values}
    stored = [(name, optional({key: each}, {})) for name, key, each in state_of_members(kind)]
    state = (others, stored)
    return (make, (bases, name, qualname, values, *rest), state, None, None, _set_enum)


def _set_enum(kind: Any, state: tuple[_Attributes, list[tuple[str, _Attributes]]]) -> None:  # noqa: ANN401
    internals.set_class_attributes(kind, state[0])
    for name, attributes in state[1]:
        vars(member := kind[name]).update(attributes)
        internals.index_enum_member(member)
