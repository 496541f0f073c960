"""The `__main__` of this engine and its IPython shell, which is created on first use."""

from __future__ import annotations

from typing import Any

from parallelz.engine.runtime.namespace import Main

_main: list[Main] = []


def serve(main: Main) -> None:
    """Set the module that tasks and cells work in."""
    _main[:] = [main]


def main_module() -> Main:
    """Return the module that tasks and cells work in."""
    return _main[0]


def shell() -> Any:  # noqa: ANN401 - an EngineShell, whose module is imported late
    """Return the IPython shell; the first call creates it, because importing it is slow."""
    import IPython  # noqa: F401 - first, because `import_hooks` calls this function after it

    from parallelz.engine.runtime.shell import make_shell

    main = main_module()
    main.shell = main.shell or make_shell(main)
    return main.shell
