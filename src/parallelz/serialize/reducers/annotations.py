"""Reads and sets annotations, which Python evaluates only on demand.

A function ``__annotate__`` computes them. It may fail, and it refers to the whole script
or class. So the sender evaluates it, and a name without a value travels as text. The models
of pydantic compile their annotations, which may name later classes, or each other.
"""

from __future__ import annotations

import contextlib
import re
import sys
from annotationlib import Format, call_annotate_function
from collections.abc import Iterator, Mapping, Set
from types import FunctionType, ModuleType
from typing import Any, ForwardRef, get_args

from parallelz.safe_strings import brief_repr
from parallelz.serialize.bytecode import is_annotation
from parallelz.system.signals.signal_errors import pass_on_signal_error

IN_CLASSES = ("__annotations__", "__annotations_cache__", "__annotate_func__")
"""The attributes in which Python keeps the annotations of a class."""

_READERS = frozenset(
    ["__annotations__", "get_annotations", "get_type_hints", "getfullargspec", "validate_call"]
)
_IN_SIGNATURES = frozenset(["annotation", "return_annotation"])
_OF_TYPES = ("types", "typing", "typing_extensions", "collections.abc")


def evaluated(owner: FunctionType | type) -> Mapping[str, object]:
    """Return the annotations of a function or class, if Python can evaluate them.

    Python evaluates them on demand, which may fail, as for an undefined name. Then return
    ``{"": owner.__annotate__}``, from which `annotations_of` can still get them.
    """
    try:
        found = owner.__annotations__
    except Exception as error:  # noqa: BLE001 - annotations are the user's code
        pass_on_signal_error(error)
        return {"": getattr(owner, "__annotate__", None)}
    return found if isinstance(found, dict) else {}  # not a property for the objects of a class


def annotations_of(owner: Any) -> Mapping[str, object]:  # noqa: ANN401 - a function or class
    """Return the annotations of a function or class, in a form that can be sent with it.

    `owner` may also be an ``__annotate__`` function, with which Python computes them on
    demand. If that fails, as for an undefined name, they are returned as forward references or
    strings, and as a last resort as an empty dict.
    """
    annotate: Any = owner if is_annotate(owner) else None
    if annotate is None and "" not in (found := evaluated(owner)):
        return found
    annotate = annotate or found[""]
    for form in (Format.VALUE, Format.FORWARDREF, Format.STRING):
        with contextlib.suppress(Exception):
            return call_annotate_function(annotate, form)
    return {}


def are_read_by(words: Set[str]) -> bool:
    """Return whether code that uses the names in `words` may read type annotations."""
    return bool(words & _READERS or ("signature" in words and words & _IN_SIGNATURES))


def types_named_by(owner: FunctionType | type) -> Iterator[tuple[dict[str, Any], str]]:
    """Yield the global types and modules that the quoted annotations of `owner` name.

    Each is a pair of the namespace and the name in it. For ``def f(x: "Point")``, the code
    never mentions `Point`, but the class must be sent along, or `typing.get_type_hints` would
    fail on the engine.
    """
    if type(owner) is FunctionType:
        namespace = owner.__globals__
    else:
        namespace = getattr(sys.modules.get(owner.__module__), "__dict__", {})
    waiting = list(annotations_of(owner).values())
    for each in waiting:  # it grows meanwhile
        if type(each) in (str, ForwardRef):
            for name in re.findall(r"\w+", as_text(each)):
                kind = type(namespace.get(name))
                if issubclass(kind, type | ModuleType) or kind.__module__ in _OF_TYPES:
                    yield namespace, name
        elif type(each).__module__ in _OF_TYPES:
            waiting += get_args(each)


def is_annotate(value: object) -> bool:
    """Return whether this is an ``__annotate__`` function, which Python generates."""
    return type(value) is FunctionType and is_annotation(value.__code__)


class Annotate:
    """A callable that returns the annotations which came with a pickled function.

    It takes the place of ``__annotate__`` on the receiving side, where `functools.wraps` can
    copy it.
    """

    def __init__(self, annotations: Mapping[str, object] | None = None) -> None:
        self.annotations = annotations or {}

    def __call__(self, form: int, /) -> dict[str, object]:
        """Return the annotations that came with an unpickled function, by parameter name.

        `form` is a value of `annotationlib.Format`.
        """
        named = self.annotations.items()
        return {name: as_text(each) if form == Format.STRING else each for name, each in named}


def set_annotations(function: Any, annotations: Mapping[str, object]) -> None:  # noqa: ANN401
    """Give an unpickled function the type annotations that were sent with it."""
    function.__annotate__ = Annotate(annotations)


def as_text(annotation: object) -> str:
    """Return a type annotation as a string, as one would write it in quotes."""
    if type(annotation) is str:
        return annotation
    if type(annotation) is ForwardRef:
        return annotation.__forward_arg__
    if issubclass(type(annotation), type):
        name = f"{annotation.__module__}.{annotation.__qualname__}"  # type: ignore[attr-defined]
        return name.removeprefix("builtins.").removeprefix("__main__.")
    return brief_repr(annotation)


def reduce_forward_ref(name: Any) -> object:  # noqa: ANN401 - differs between Pythons
    """Return a reduce value that pickles a `ForwardRef` as its text alone.

    Such a reference to an undefined name may hold the globals, class or cell in
    which it arose, and these must not be sent with it. One that holds none is pickled as usual.
    """
    held = (getattr(name, each, None) for each in ("__globals__", "__owner__", "__cell__"))
    if all(each is None for each in held):
        return name.__reduce_ex__(5)
    return (ForwardRef, (name.evaluate(format=Format.STRING),))


def complete_model(kind: Any) -> None:  # noqa: ANN401 - any class
    """Resolve the names in a model that was defined before them, as its first use would."""
    if vars(kind).get("__pydantic_complete__") is False and hasattr(kind, "model_rebuild"):
        with contextlib.suppress(Exception):  # the tasks may never use it
            kind.model_rebuild(raise_errors=False, _parent_namespace_depth=0)


def reduce_with_own_schema(compiled: Any) -> tuple[object, ...]:  # noqa: ANN401 - of pydantic
    """Reduce a validator or serializer, with a copy of its schema.

    Models that name each other share parts of their schemas. One would be compiled while the
    unpickler has yet to fill such a part.
    """
    make, (schema, *others) = compiled.__reduce__()
    return make, (_copied(schema), *others)


def _copied(part: object) -> object:
    if type(part) is dict:
        kept = ["default"] if part.get("type") == "default" else []  # the user's object
        return {key: each if key in kept else _copied(each) for key, each in part.items()}
    return [*map(_copied, part)] if type(part) is list else part
