"""Finds the variables that a *late module* takes from others; only tasks import such a module.

    import config                # the program has imported this, and may have changed it

    def task(x):
        import model             # which reads config.RATE
        return model.solve(x)

The key must cover ``config.RATE``, but the program has no function of ``model`` to follow. So
this reads its source. A statement counts only if the task reaches it by name. Otherwise a time
stamp that only ``model``'s logger uses would change the key in each run.
"""

from __future__ import annotations

import ast
import builtins
import functools
import warnings
from collections.abc import Collection, Iterable
from typing import NamedTuple

_DEFINITIONS = (ast.FunctionDef, ast.AsyncFunctionDef, ast.ClassDef)


class _Statement(NamedTuple):
    """The names in a statement at the top level of a module."""

    provided: frozenset[str]  # it binds these, or may change their objects
    used: frozenset[str]
    taken: frozenset[str]  # from other modules


def names_taken_by(sources: Iterable[str], words: Iterable[str]) -> set[str]:
    """Return the names that late modules take from others, for tasks whose code has `words`."""
    unreached = {each for text in sources for each in _statements_in(text)}
    known, taken = set(words), set[str]()
    while reached := {each for each in unreached if not known.isdisjoint(each.provided)}:
        unreached -= reached
        for each in reached:
            known |= each.used | each.taken
            taken |= each.taken
    return taken


@functools.lru_cache(maxsize=1024)
def _statements_in(text: str) -> list[_Statement]:
    with warnings.catch_warnings(action="ignore"):  # the task's import shows them
        tree = ast.parse(text)
    aliases = (node for node in ast.walk(tree) if isinstance(node, ast.alias))
    originals = {each.asname or each.name.rpartition(".")[2]: each.name for each in aliases}
    imports = [
        _Statement(frozenset([name]), frozenset(), frozenset([original]))
        for name, original in originals.items()
    ]
    body = [each for each in tree.body if not _is_main_block(each)]
    statements = [_read(each, originals) for each in body]
    # A logger changes no result, and its file often has a time stamp:
    # ``log.addHandler(FileHandler(config.LOG))``.
    loggers = {name for each in body if _gets_logger(each) for name in _bound_by(each)}
    return imports + [each._replace(provided=each.provided - loggers) for each in statements]


def _gets_logger(statement: ast.stmt) -> bool:
    call = statement.value if isinstance(statement, ast.Assign | ast.AnnAssign) else None
    return isinstance(call, ast.Call) and _last_name_in(call.func) == "getLogger"


def _is_main_block(statement: ast.stmt) -> bool:
    test = ast.unparse(statement.test) if isinstance(statement, ast.If) else ""
    return test.startswith(("__name__ == '__main__'", "'__main__' == __name__"))


def _read(statement: ast.stmt, imported: Collection[str]) -> _Statement:
    nodes = [*ast.walk(statement)]
    names = {node.id for node in nodes if isinstance(node, ast.Name)}
    attributes = [node for node in nodes if isinstance(node, ast.Attribute)]
    taken = {each.attr for each in attributes if _last_name_in(each.value) in imported}
    if "*" in imported:  # any name may be another module's
        taken |= names
    used = names.union(each.attr for each in attributes)
    provided = _provided_by(statement, nodes, names.difference(imported, vars(builtins)))
    return _Statement(frozenset(provided), frozenset(used), frozenset(taken))


def _provided_by(statement: ast.stmt, nodes: list[ast.AST], own_names: set[str]) -> set[str]:
    if isinstance(statement, _DEFINITIONS):
        # ``@solve.register`` adds the definition to ``solve``.
        parts = (node for each in statement.decorator_list for node in ast.walk(each))
        owners = {_last_name_in(k.value) for k in parts if isinstance(k, ast.Attribute)}
        return {statement.name, *(owners & own_names)}
    bound = _bound_by(statement)
    if bound and isinstance(statement, ast.Assign | ast.AnnAssign):
        return bound
    # Others may change any object that they name, as ``TABLE.update(config.EXTRA)`` does.
    return bound | own_names | {k.name for k in nodes if isinstance(k, _DEFINITIONS)}


def _bound_by(statement: ast.stmt) -> set[str]:
    names = (node for node in ast.walk(statement) if isinstance(node, ast.Name))
    return {each.id for each in names if isinstance(each.ctx, ast.Store)}


def _last_name_in(node: ast.expr) -> str:
    """Return "config" for ``config`` and for ``lab.config``, and "" for other expressions."""
    return getattr(node, "id", "") or getattr(node, "attr", "")
