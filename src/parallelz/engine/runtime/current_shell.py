"""The `__main__` of this engine and its IPython shell, which is created on first use."""

from __future__ import annotations

from typing import Any

from parallelz.engine.runtime.namespace import Main

_main: list[Main] = []
_shell: list[Any] = []  # the EngineShell, if there is one


def serve(main: Main) -> None:
    """Set the module that tasks and cells work in."""
    _main[:] = [main]
    _shell.clear()


def main_module() -> Main:
    """Return the module that tasks and cells work in."""
    return _main[0]


def hidden_names() -> dict[str, object]:
    """Return the names that IPython itself has put into the main module."""
    return _shell[0].user_ns_hidden if _shell else {}


def stops_at_errors() -> bool:
    """Return whether the user wants to debug each error: ``%px %pdb on``."""
    return bool(_shell) and bool(_shell[0].call_pdb)


def shell() -> Any:  # noqa: ANN401 - an EngineShell, whose module is imported late
    """Return the IPython shell; the first call creates it, because importing it is slow."""
    import IPython  # noqa: F401 - first, because `import_hooks` calls this function after it

    from parallelz.engine.runtime.shell import make_shell

    if not _shell:
        _shell.append(make_shell(_main[0]))
    return _shell[0]
