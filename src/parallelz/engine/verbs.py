"""The functions behind `push`, `pull`, `execute`, `clear` and completion, all bound tasks."""

from __future__ import annotations

import linecache
from typing import Any

from parallelz.engine.debugging import debugging
from parallelz.engine.namespace import Main, Namespace
from parallelz.protocol.executed import ExecuteReply
from parallelz.protocol.supplies import current_supplies

_main: list[Main] = []
_shell: list[Any] = []  # the EngineShell, if there is one


def serve(main: Main) -> None:
    """Set the module that these functions work in."""
    _main[:] = [main]
    _shell.clear()


def push(namespace: Namespace, values: dict[str, object]) -> None:
    """Assign each value to its name, which may be dotted or indexed (``a.b``, ``x[3]``)."""
    names = _main[0].names
    current_supplies().claim(values)
    for name, value in values.items():
        if name.isidentifier():
            names[name] = value
        else:
            exec(compile(f"{name} = _pushed", "<push>", "exec"), names, {"_pushed": value})


def pull(namespace: Namespace, names: str | list[str]) -> object:
    """Return the value of a name or expression, or a list of values for a list."""
    current_supplies().uncover()
    if isinstance(names, str):
        return _pull_one(names)
    return [_pull_one(name) for name in names]


def _pull_one(name: str) -> object:
    names = _main[0].names
    if name.isidentifier():
        if name in names:
            return names[name]
        raise NameError(f"name {name!r} is not defined", name=name)
    return eval(name, names)


def clear(namespace: Namespace) -> None:
    """Delete all names that users have defined."""
    _main[0].clear()


def execute(
    namespace: Namespace,
    code: str,
    filename: str = "",
    silent: bool = False,  # noqa: FBT001, FBT002 - passed by position
) -> ExecuteReply:
    """Run code as an IPython cell, or as the content of a file if `filename` is given.

    A `silent` cell does not keep its value. The client fills in the reply.
    """
    current_supplies().uncover()
    number = None
    try:
        if filename:
            lines = code.splitlines(keepends=True)
            linecache.cache[filename] = (len(code), None, lines, filename)
            exec(compile(code, filename, "exec"), _main[0].names)
        else:
            number = shell().execution_count - silent  # a silent cell gets no number of its own
            shell().run(code, silent=silent)
    finally:
        current_supplies().forget_replaced()
    return ExecuteReply(execution_count=number)


def names(namespace: Namespace) -> list[str]:
    """Return the names that users have defined."""
    hidden = _shell[0].user_ns_hidden if _shell else {}
    return [
        name
        for name, value in _main[0].names.items()
        if not name.startswith("_") and (name not in hidden or value is not hidden[name])
    ]


def complete(namespace: Namespace, line: str, column: int) -> tuple[str, list[str]]:
    """Return what completions replace before a column of a line, and the completions."""
    fragment, texts = shell().complete(None, line, column)
    return str(fragment), list(map(str, texts))


def debug(namespace: Namespace, task_id: str, theme: str) -> str:
    """Let the user look at a failed task; see `Debugging.look_at`."""
    return debugging.look_at(task_id, theme)


def stops_at_errors() -> bool:
    """Return whether the user wants to look at each error: ``%px %pdb on``."""
    return bool(_shell) and bool(_shell[0].call_pdb)


def shell() -> Any:  # noqa: ANN401 - an EngineShell, whose module is imported late
    """Return the IPython shell; the first call creates it, because importing it is slow."""
    import IPython  # noqa: F401 - first, because `imports` calls this function after it

    from parallelz.engine.shell import make_shell

    if not _shell:
        _shell.append(make_shell(_main[0]))
    return _shell[0]
