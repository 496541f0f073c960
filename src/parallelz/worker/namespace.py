"""A worker's namespace: the globals of tasks, in which `execute` works, too.

It is the dictionary of a module named ``__main__``, so that pickle finds classes and functions
that were defined on the engine.
"""

from __future__ import annotations

import builtins
import linecache
import sys
import types
from collections.abc import Callable, Iterator, MutableMapping
from importlib.machinery import ModuleSpec
from typing import Any, NoReturn, Self

from parallelz.serialize.namespace.injected import Binding, current_injected_globals
from parallelz.serialize.reducers.files import close_files_in
from parallelz.system.processes.forks import flush_streams
from parallelz.worker import lifecycle
from parallelz.worker.spawning import MainName

Names = dict[str, object]

# MutableMapping comes first, so that its methods, which use the few that a subclass defines,
# win over those of dict. (Type checkers reject this order, because dict is a MutableMapping.)
_Mapping: Any = type("_Mapping", (MutableMapping, dict), {"__slots__": ()})


class Namespace(_Mapping):  # type: ignore[misc]
    """The engine's names, as a dictionary and as attributes: ``ns.b *= 2``.

    Bound functions get it as their first argument.

    Notes
    -----
    The names live in the module's dictionary, which must be a plain dict. This class is a view
    of it: each method works on the module's names. C code may bypass these methods. For
    example, `exec` with this object as globals stores ``__builtins__`` here, and the code that
    it runs stores names that it declares `global`. `Main.settle` moves such names to the
    module.
    """

    __slots__ = ("_names",)
    _names: Names

    def __init__(self, names: dict[str, object]) -> None:
        object.__setattr__(self, "_names", names)
        # If this were empty, `json` would write an empty dictionary.
        Names.__setitem__(self, "__builtins__", names["__builtins__"])

    def _settled(self) -> Names:
        """Return the engine's variables, after adding those that C code has stored here."""
        if Names.__len__(self) > 1:
            for name in [name for name in Names.keys(self) if name != "__builtins__"]:
                self._names[name] = Names.pop(self, name)
        return self._names

    def __getitem__(self, name: str) -> object:
        return self._settled()[name]

    def __setitem__(self, name: str, value: object) -> None:
        self._settled()[name] = value

    def __delitem__(self, name: str) -> None:
        del self._settled()[name]

    def __iter__(self) -> Iterator[str]:
        return iter(self._settled())

    def __reversed__(self) -> Iterator[str]:
        return reversed(self._settled())

    def __len__(self) -> int:
        return len(self._settled())

    def copy(self) -> dict[str, object]:
        """Return a shallow copy of the engine's variables, as a plain dictionary."""
        return self._settled().copy()

    def __or__(self, other: Any) -> Any:  # noqa: ANN401 - as that of a dict
        return self.copy() | other

    def __ror__(self, other: Any) -> Any:  # noqa: ANN401 - as that of a dict
        return other | self.copy()

    def __ior__(self, other: Any) -> Self:  # noqa: ANN401
        for name, value in dict(other).items():
            self[name] = value
        return self

    def __getattr__(self, name: str) -> object:
        try:
            return self[name]
        except KeyError:
            raise AttributeError(f"the engine has no name {name!r}") from None

    def __setattr__(self, name: str, value: object) -> None:
        self[name] = value

    def __delattr__(self, name: str) -> None:
        try:
            del self[name]
        except KeyError:
            raise AttributeError(f"the engine has no name {name!r}") from None

    def __reduce__(self) -> NoReturn:
        raise TypeError(
            "the engine's namespace cannot be sent; return or send the names that you need"
        )

    def __repr__(self) -> str:
        names = [name for name in self if not name.startswith("_")]
        return f"<Namespace {', '.join(names) or '(empty)'}>"


class Main:
    """The ``__main__`` module of this engine.

    Attributes
    ----------
    before_clear
        Functions that `clear` calls first.
    after_task
        Functions to call when a task has returned or raised, while its output is captured.
    shell
        The `EngineShell` that works here; None until `current_shell` has created it.
    serves_one_map
        Whether this engine is replaced after each `parallelz.map`.
    """

    def __init__(self, *, keeps_streams: bool = False, serves_one_map: bool = False) -> None:
        self.serves_one_map = serves_one_map
        program = lifecycle.program
        self.module = sys.modules["__main__"] if program else types.ModuleType("__main__")
        self.names: dict[str, object] = program.names if program else self.module.__dict__
        self.names.setdefault("__builtins__", __builtins__)
        if not self.names.get("__package__"):  # otherwise relative imports need the real one
            self.module.__spec__ = ModuleSpec(MainName(self.names), None)
        if not program:  # a fork has it if its program does
            vars(builtins).setdefault("display", _display)
        self.namespace = Namespace(self.names)
        self.shell: Any = None
        self.before_clear: list[Callable[[], object]] = []
        self.after_task: list[Callable[[], object]] = []
        if program or keeps_streams:
            self.after_task.append(flush_streams)  # a pool may be terminated at any time
        if (resources := lifecycle.resources()) is not None:
            self.after_task += resources.after_task
        close_files_in(self.after_task)
        self._initial = dict(self.names)
        self._of_startup: Names = {}
        sys.modules["__main__"] = self.module
        _current[:] = [self]

    def run(self, code: str, filename: str) -> None:
        """Execute a file's source `code` with the engine's variables as its globals.

        The lines are cached under `filename`, so that tracebacks show them even if this host
        has no such file.
        """
        linecache.cache[filename] = (len(code), None, code.splitlines(keepends=True), filename)
        exec(compile(code, filename, "exec"), self.names)

    def settle(self) -> None:
        """Move variables that C code, such as `exec`, has stored in `namespace` to the module.

        `namespace` is only a view of the module's variables, but C code bypasses its methods.
        """
        self.namespace._settled()

    def end_startup(self) -> None:
        """Record the variables that the engine's startup has set, which `clear` restores."""
        initial = self._initial
        self._of_startup = {
            name: value
            for name, value in self.names.items()
            if name not in initial or initial[name] is not value
        }

    def clear(self) -> None:
        """Reset the engine's variables to those that it had after its startup code ran."""
        for prepare in self.before_clear:
            prepare()
        current_injected_globals().forget()
        self.names.clear()
        self.names.update(self._initial)
        for name, value in self._of_startup.items():
            current_injected_globals().bind(
                name, Binding(value, program="")
            )  # for all programs


_current: list[Main] = []


def main_module() -> Main:
    """Return this engine's `Main`, which holds its ``__main__`` module.

    The engine must have created it already.
    """
    return _current[0]


def _display(*args: object, **kwargs: object) -> object:
    """Import IPython and call its `display`, which shows an object in the task's output.

    This is the engine's built-in ``display``. Tasks can use that name as in a notebook, and
    only those that do so wait for the slow import of IPython.
    """
    current_shell()
    from IPython.display import display

    return display(*args, **kwargs)  # type: ignore[no-untyped-call]


def current_shell(of_kernel: object = None) -> Any:  # noqa: ANN401 - an EngineShell, imported late
    """Return the IPython shell; the first call creates it, because importing it is slow.

    A fork of a kernel passes the shell that it has inherited, which is converted instead.
    """
    import IPython  # noqa: F401 - first, because `import_hooks` calls this function after it

    from parallelz.worker.notebook.shell import convert_shell, make_shell
    from parallelz.worker.notebook.shell_events import TaskEvents

    if (main := main_module()).shell is None:
        if of_kernel is None:
            main.shell = make_shell(main.module, main.names)
        else:
            main.shell = convert_shell(of_kernel)
        main.before_clear.append(main.shell.forget)
        TaskEvents(main.shell, main.after_task, serves_one_map=main.serves_one_map)
    return main.shell
