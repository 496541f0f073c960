"""Initializers and persistent values travel with the function of each task.

A client wraps the definition of each function in its current *steps*. When an engine unpickles
such a definition, it first runs the steps that it has not run yet. The controller knows nothing
about this, so whatever delivers a task also delivers its setup: after a restart of the
controller, after the client has left, and in a resubmission.

An engine on which a step has failed refuses each task that carries the step. The controller
then tries another engine, as for any unmet dependency.
"""

from __future__ import annotations

import contextlib
import importlib
import sys
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from types import BuiltinFunctionType, FunctionType, MethodType, ModuleType
from typing import Any, NamedTuple

from parallelz.errors import InitializerFailed, UnmetDependency
from parallelz.protocol.buffers import view_of
from parallelz.protocol.safe_strings import text_of
from parallelz.serialize import payload
from parallelz.serialize.by_value.contents import are_same
from parallelz.serialize.by_value.inherited import read
from parallelz.serialize.by_value.writers import assigned_by_function
from parallelz.serialize.functions.definitions import DefinedFunction, Part
from parallelz.serialize.modules.bundles import NO_MODULES
from parallelz.serialize.modules.importer import importable
from parallelz.serialize.namespace.injected import current_injected_globals
from parallelz.serialize.references import resolve_references
from parallelz.serialize.writable_arrays import WRITABLE, writable_call
from parallelz.system.lending import lenders

BUSY_RETRY_S = 0.1
PUSH_TITLE = "push(persist=True)"
LINKS = "<links>"
"""A keyword argument of a step: which of the objects `given_to` it are global variables."""

Nested = tuple[bytes, list[memoryview]]
"""A payload inside another pickle."""

Body = tuple[Nested, Nested]
"""A pickled function, and its pickled call."""


def nested(pickled: payload.Payload) -> Nested:
    """Return a payload in a form that can be pickled without copying its buffers."""
    return pickled.data, [memoryview(view_of(each)).toreadonly() for each in pickled.buffers]


class Step(NamedTuple):
    """One call that each engine makes once, before it runs a task of the client."""

    number: int  # increases with each step of a client
    title: str  # for messages, such as "the initializer load"
    skipped: tuple[int, ...]  # the engines that it is not meant for
    body: Body | Part  # a large body is sent separately, once per engine


class WithSteps(NamedTuple):
    """A pickled function, and the steps that must run before it is unpickled.

    Attributes
    ----------
    client
        The session id of the client.
    clear_count
        Changes the digest after `clear`, so that engines look at the steps again.
    is_trial
        Whether to raise the original error of a failed step, instead of refusing the task.
    """

    client: str
    clear_count: int
    is_trial: bool
    steps: Sequence[Step]
    function: Nested

    def __reduce__(self) -> tuple[object, ...]:
        steps = [tuple(step) for step in self.steps]
        return (_load, (self.client, self.clear_count, self.is_trial, steps, self.function))


class _Progress:
    """This engine's progress through the steps of one client."""

    def __init__(self) -> None:
        self.number = 0  # of the last step that succeeded
        self.errors: dict[int, BaseException] = {}
        self.is_running = False
        # A global that a step has changed in place lives only as long as a function has it.
        self.functions: list[DefinedFunction] = []


_progress: dict[str, _Progress] = {}

after_step: list[Callable[[], object]] = []
"""Called when a step has succeeded: what it has set up does not belong to the running task."""


def forget_steps() -> None:
    """Run all steps again when they are needed, because the namespace is being cleared."""
    _progress.clear()


def _load(
    client: str,
    _clear_count: int,
    is_trial: bool,  # noqa: FBT001 - pickle passes it by position
    steps: Sequence[tuple[Any, ...]],
    function: Nested,
) -> object:
    """Run the steps that this engine lacks, then unpickle the function."""
    progress = _progress.setdefault(client, _Progress())
    if progress.is_running:  # a step waits for other tasks, and has lent its engine
        raise UnmetDependency("an initializer is still running", retry_after_s=BUSY_RETRY_S)
    engine_id = lenders[0].engine_id if lenders else -1
    for step in map(Step._make, steps):
        if engine_id in step.skipped:
            continue
        if step.number > progress.number and step.number not in progress.errors:
            _run(step, progress)
        if (error := progress.errors.get(step.number)) is not None:
            if is_trial:
                raise error
            cause = f"{type(error).__name__}: {text_of(error)}"
            raise InitializerFailed(f"{step.title} raised {cause}") from error
    return payload.load(*function)


def _run(step: Step, progress: _Progress) -> None:
    """Run a step and record its outcome. An interrupted step runs again with the next task."""
    assert not isinstance(step.body, Part)
    injected_globals, modules = current_injected_globals(), importable.modules or NO_MODULES
    progress.is_running = True
    try:
        with injected_globals.collecting():  # its globals are not those of the task's function
            defined = DefinedFunction(injected_globals, step.title, *step.body[0])
            function: Callable[..., object] = defined.resolve()
            call: Any = payload.load(*step.body[1])
            args, kwargs = resolve_references(call[1], call[2], injected_globals.namespace)
            if kwargs.pop(WRITABLE, False):
                _, args, kwargs = writable_call(function, args, kwargs, is_joint=False)
            links: Any = kwargs.pop(LINKS, ())
            with _linked(links, given_to(function, args)):
                function(*args, **kwargs)
        function = function.func if type(function) is partial else function
        if (
            type(function) is FunctionType
            and function.__globals__ is injected_globals.namespace
        ):
            # Like assigned names, these now belong to the engine: no later copy replaces them.
            injected_globals.claim(filter(_is_data, assigned_by_function(function).changed))
        progress.number = step.number
        for each in after_step:
            each()
        if step.title != PUSH_TITLE:
            progress.functions.append(defined)
    except (Exception, SystemExit) as error:  # noqa: BLE001 - the user's code
        progress.errors[step.number] = error
    finally:
        progress.is_running = False
        importable.use(modules)


def given_to(function: object, args: Sequence[object]) -> list[object]:
    """Return the arguments of a call, with those of a partial and the object of a method."""
    if type(function) is partial:
        return given_to(function.func, [*function.args, *function.keywords.values(), *args])
    is_method = type(function) in (MethodType, BuiltinFunctionType)
    return [getattr(function, "__self__", None) if is_method else function, *args]


@contextlib.contextmanager
def _linked(links: Sequence[tuple[str, str, int]], given: Sequence[object]) -> Iterator[None]:
    """Make tasks see what an initializer changes in its arguments and in global functions."""
    injected_globals = current_injected_globals()
    namespace = injected_globals.namespace
    functions = {k: (f, dict(vars(f))) for k, f in namespace.items() if type(f) is FunctionType}
    copies = []
    for module, name, index in links:
        names = vars(sys.modules.get(module, object)) if module else namespace
        if names.get(name) is given[index]:  # a fork has the object itself
            injected_globals.claim([] if module else [name])
            continue
        copies.append((module, name, given[index], read(given[index]).checksum))
        injected_globals.inject({} if module else {name: given[index]})
    yield
    for module, name, value, checksum in copies:
        if read(value).checksum == checksum:
            continue  # so the program's later changes still arrive
        if module:
            setattr(importlib.import_module(module), name, value)
        else:
            injected_globals.claim([name])
    for name, (function, before) in functions.items():
        if not are_same([*vars(function).values()], [*before.values()]):
            injected_globals.attributes[name] = vars(function)


def _is_data(name: str) -> bool:
    value = current_injected_globals().namespace.get(name)
    return not issubclass(type(value), type | ModuleType | FunctionType)
