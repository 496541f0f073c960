"""Sends the models of pydantic that name a later class, or each other."""

from __future__ import annotations

import contextlib
from typing import Any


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
