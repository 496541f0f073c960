"""Keeps a map from silently dropping items, an option, or a keyword for its function."""

from __future__ import annotations

import contextlib
import inspect
import itertools
import operator
import re
from annotationlib import Format
from collections.abc import Iterable, Mapping, Sequence
from functools import partial
from types import BuiltinFunctionType, FunctionType, MethodType
from typing import Any

from parallelz.errors import CannotCache
from parallelz.items.parts import kind_of
from parallelz.system.output.warn_user import warn_user
from parallelz.warning_categories import UsageWarning

_BY_KEYWORD = (inspect.Parameter.POSITIONAL_OR_KEYWORD, inspect.Parameter.KEYWORD_ONLY)


def check_lengths(sequences: Sequence[Iterable[object]], *, strict: bool | None) -> None:
    """Warn if the inputs of a map have different lengths, because it would drop items.

    If `strict` is true, raise ValueError instead; if it is False, do nothing.
    """
    if len(sequences) < 2 or not (strict or strict is None):
        return
    lengths = [length for length in map(length_of, sequences) if length is not None]
    if len(set(lengths)) < 2:
        return
    text = f"the sequences of this map have different lengths: {', '.join(map(str, lengths))}"
    if strict:
        raise ValueError(text)
    warn_user(
        f"{text}. It ends with the shortest. To give each call the same value, use"
        " functools.partial or itertools.repeat. If you mean it, pass strict=False",
        UsageWarning,
    )


def length_of(sequence: Any) -> int | None:  # noqa: ANN401 - any iterable
    """Return how many items an input of a map will yield, or None if that is not known."""
    if (kind := kind_of(sequence)) and not kind.has_items:
        return None  # a table counts its rows, but yields its columns
    with contextlib.suppress(TypeError, OverflowError):
        return len(sequence)
    return None


def read_strictly(sequences: Sequence[Iterable[object]]) -> tuple[Iterable[object], ...]:
    """Return sequences that raise ValueError, as `zip` does, if one ends before the others.

    Inputs whose lengths are all known stay unchanged, because `check_lengths` compares those.
    """
    if len(sequences) < 2 or None not in map(length_of, sequences):
        return tuple(sequences)
    copies = itertools.tee(zip(*sequences, strict=True), len(sequences))
    return tuple(map(operator.itemgetter(place), rows) for place, rows in enumerate(copies))


def check_keywords(function: Any, filled_count: int, keywords: Mapping[str, object]) -> None:  # noqa: ANN401
    """Warn if a keyword of a map was probably meant for the mapped function.

    For example, in ``map(f, items, n=4)`` the map takes ``n``, even if ``f`` has a parameter
    ``n``. Keywords that are None, and parameters that get a value otherwise, cause no warning.
    For ``compute``, this raises TypeError.

    Parameters
    ----------
    filled_count
        How many positional arguments the map passes.
    """
    given = [name for name, value in keywords.items() if value is not None]
    if not given or _lacks_parameters(function, given):
        return
    try:
        parameters = inspect.signature(function, annotation_format=Format.FORWARDREF).parameters
    except TypeError, ValueError:  # many built-in functions have no signature
        return
    for place, (name, parameter) in enumerate(parameters.items()):
        is_filled = place < filled_count and parameter.kind is not parameter.KEYWORD_ONLY
        is_bound = name in getattr(function, "keywords", ())  # by a `partial`
        if name in given and parameter.kind in _BY_KEYWORD and not (is_filled or is_bound):
            text = (
                f"{name}= is an option of the map, so your function does not get it, although"
                f" it has a parameter {name!r}. Give that parameter its value with"
                f" functools.partial(f, {name}=...)"
            )
            if name == "compute":  # False would return too few results, without running any
                raise TypeError(text)
            warn_user(text, UsageWarning)


def _lacks_parameters(function: Any, names: list[str]) -> bool:  # noqa: ANN401 - any callable
    """Return True if a callable surely has none of these; quicker than `inspect.signature`."""
    if type(function) is partial and not vars(function):
        return _lacks_parameters(function.func, names)
    if type(function) is MethodType:
        return _lacks_parameters(function.__func__, names)
    if type(function) is BuiltinFunctionType:
        signature = getattr(function, "__text_signature__", None) or ""
        return {*re.findall(r"\w+", signature)}.isdisjoint(names)
    is_plain = type(function) is FunctionType and not vars(function)  # such as `__wrapped__`
    return is_plain and {*function.__code__.co_varnames}.isdisjoint(names)


def refuse_cache(cache: object, what: str) -> None:
    """Raise CannotCache if a view has a cache, but the user calls a method that ignores it."""
    if cache is not None:
        raise CannotCache(
            f"cache applies to map, imap and apply, but not to {what}. Use"
            " view.with_flags(cache=False) for it"
        )
