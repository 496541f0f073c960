"""Reads from source code whether the lines under a lock may change a file or a table.

Code does not show whether a call reaches a file. So each call counts, as in
``with lock: archive.writestr(name, data)``, unless it is known to be harmless. A helper in the
user's code, such as a `say` that prints, is judged by its own lines.
"""

from __future__ import annotations

import ast
import functools
import linecache
from collections.abc import Iterator
from types import CodeType, FunctionType

from parallelz.serialize.modules.files import tree_of
from parallelz.serialize.modules.user_modules import is_own
from parallelz.system.python.ignored_warnings import ignoring

_PRINTING = "print pprint flush print_exc format_exc"
_LOGGING = "getLogger trace debug info success warning error exception critical log"
_FORMATTING = (
    "format join strip repr str int float round len sum min max sorted range list dict type"
)
_STAMPING = "getpid current_thread get_ident now time ctime perf_counter strftime isoformat"
_READING = "open load loads read read_text read_bytes"
_PATHS = "basename exists makedirs mkdir"
_LOCKING = ("acquire", "release")
_HARMLESS_CALLS = frozenset(
    " ".join([_PRINTING, _LOGGING, _FORMATTING, _STAMPING, _READING, _PATHS, *_LOCKING]).split()
)
_CONSOLES = ("stdout", "stderr", "tqdm")  # as in ``sys.stdout.write(line)``


def effects_under(function: FunctionType, locks: set[str]) -> Iterator[ast.expr]:
    """Yield the expressions that may have an effect while one of `locks` is held.

    `locks` are names of variables or attributes. Without source code, nothing is yielded.
    """
    if (definition := _definition_of(function.__code__)) is None:
        return
    locked = {number for lines in _locked_lines(definition, locks) for number in lines}
    for node in _effects_in(definition):
        if node.lineno in locked and not _calls_harmless_helper(node, function):
            yield node


def _effects_in(definition: ast.AST) -> list[ast.expr]:
    return [k for k in ast.walk(definition) if isinstance(k, ast.expr) and _may_have_effect(k)]


def _calls_harmless_helper(node: ast.expr, caller: FunctionType) -> bool:
    if not (isinstance(node, ast.Call) and isinstance(node.func, ast.Name)):
        return False
    helper = caller.__globals__.get(node.func.id)
    if type(helper) is not FunctionType or not is_own(helper.__globals__.get("__name__")):
        return False
    definition = _definition_of(helper.__code__)
    return definition is not None and not _effects_in(definition)


def _definition_of(code: CodeType) -> ast.AST | None:
    source = "".join(linecache.getlines(code.co_filename))
    return _definitions_in(source).get((code.co_name, code.co_firstlineno))


@functools.lru_cache(maxsize=4)  # for a loop of maps
def _definitions_in(source: str) -> dict[tuple[str, int], ast.AST]:
    """Return the functions in the text of a file, by their names and first lines."""
    # Compiling the file has already given its warnings, such as those about "\d" in a string.
    with ignoring(SyntaxWarning), ignoring(DeprecationWarning):
        tree = tree_of(source)
    definitions: dict[tuple[str, int], ast.AST] = {}
    for node in ast.walk(tree):
        if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef):
            first_line = node.decorator_list[0].lineno if node.decorator_list else node.lineno
            definitions[node.name, first_line] = node
    return definitions


def _locked_lines(definition: ast.AST, locks: set[str]) -> Iterator[range]:
    """Yield the lines of each ``with lock:``, and those from ``acquire`` to ``release``."""
    calls = []
    for node in ast.walk(definition):
        match node:
            case ast.With(items) if any(_name_of(k.context_expr) in locks for k in items):
                yield range(node.lineno, (node.end_lineno or node.lineno) + 1)
            case ast.Attribute(owner, method) if (
                method in _LOCKING and _name_of(owner) in locks
            ):
                calls.append(node.lineno)
    if calls:
        yield range(min(calls), max(calls) + 1)


def _may_have_effect(node: ast.expr) -> bool:
    match node:
        case ast.Call(ast.Attribute(owner)) if _name_of(owner) in _CONSOLES:
            return False
        case ast.Call(function):
            return _name_of(function) not in _HARMLESS_CALLS
        case ast.Subscript(ctx=ast.Store() | ast.Del()):
            return True
        case _:
            return False


def _name_of(node: ast.expr) -> str:
    """Return the last name of an expression such as ``self.lock``, or "" if it has none."""
    match node:
        case ast.Name(name) | ast.Attribute(attr=name):
            return name
        case _:
            return ""
