"""Warns when a name has one value in the program and another one on engines.

A function is shipped with the program's global variables, but a name that the program has set
on an engine wins there. That surprises users in two cases, and each gets one warning:

* The program rebinds the name later, and tasks keep using the value of the engines.
* An engine joins later. It lacks the name, so its tasks use the value of the program.

The client learns which names are set from what it sends to the engines of a direct view.
"""

from __future__ import annotations

import re
import sys
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from functools import partial
from types import FunctionType, ModuleType
from typing import NamedTuple

from parallelz.client.wire.pending.ledger import Ledger
from parallelz.serialize.by_value.walk import walk
from parallelz.serialize.by_value.writers import (
    Assigned,
    assigned_by_cell,
    assigned_by_code,
    assigned_by_function,
    assigned_in_namespace,
    attributes_set_by,
)
from parallelz.serialize.bytecode import facts_of
from parallelz.serialize.inspection import is_sent_by_value
from parallelz.serialize.modules.user_modules import is_own
from parallelz.serialize.namespace import variables
from parallelz.serialize.payload import BOUND, Call
from parallelz.system.warn_user import warn_user
from parallelz.warning_categories import CorrectnessWarning

_MISSING = object()
_TEXT_LENGTH_MAX = 1000
_WORD = re.compile(r"[^\W\d]\w*")


class _Setting(NamedTuple):
    """How a name was set on engines."""

    known_ids: frozenset[int]  # the engines that existed then
    is_persistent: bool  # later engines get it, too
    is_outdated: bool  # later engines get an earlier, persistent value
    is_bound: bool  # False: the program's value was changed in place there
    pushed: object  # the fingerprint of the value that engines got, if it is known
    local: object  # the fingerprint of the program's value at that time


class _Fingerprint(NamedTuple):
    kind: type
    value: object  # or its id
    is_value: bool


def _fingerprint(value: object) -> _Fingerprint:
    """Return a fingerprint that identifies a value without keeping it alive."""
    kind = type(value)
    is_small = kind in (int, float, bool) or (kind is str and len(value) < _TEXT_LENGTH_MAX)  # type: ignore[arg-type]
    return _Fingerprint(kind, value if is_small else id(value), is_small)


def is_exact(fingerprint: object) -> bool:
    """Return whether a fingerprint means the same value in every program."""
    return isinstance(fingerprint, _Fingerprint) and fingerprint.is_value


def _program() -> Mapping[str, object]:
    return vars(sys.modules["__main__"])


class NameConflicts:
    """The names that a client has set on engines.

    Attributes
    ----------
    checked
        `Ledger.engines` at the last call of `take_warnings`. The ledger replaces this
        dictionary whenever an engine joins or leaves.
    mentioned, written
        The names of variables, attributes and modules in all code that it has run on engines
        directly, and those to which that code may assign. Clearing engines does not reset
        modules, so these stay.
    """

    def __init__(self, ledger: Ledger) -> None:
        self._ledger = ledger
        self._settings: dict[str, _Setting] = {}
        self._readers: dict[str, str] = {}  # by name: a shipped function that reads it
        self._warned_rebound: set[str] = set()
        self._warned_lacking: set[str] = set()
        self._harmless: object = None  # the latest code that sets no names
        self._latest: object = None  # the code whose words were noted last
        self.checked: object = None
        self.mentioned: set[str] = set()
        self.written: set[str] = set()
        variables.observers.add(self)

    def is_set(self, name: str) -> bool:
        """Return whether this client has set a name on any engine."""
        return name in self._settings

    def settings(self) -> list[tuple[str, bool, object]]:
        """Return each name that is set, whether it persists, and its fingerprint or None."""
        return [(name, k.is_persistent, k.pushed) for name, k in self._settings.copy().items()]

    def note_cell(self, text: str) -> None:
        """Note that engines run a cell."""
        self.note_assigned(assigned_by_cell(text))
        self._note_text(text)

    def _note_text(self, text: str) -> None:
        words = _WORD.findall(text)
        self.mentioned.update(words)
        self.written.update(words)

    def _note_words(self, function: FunctionType) -> None:
        self._latest = function.__code__
        for each in walk(function):
            self.mentioned.add(getattr(each, "__name__", "").rpartition(".")[2])
            if type(each) is FunctionType and is_sent_by_value(each):
                self.mentioned |= facts_of(each.__code__).words
                self.written |= attributes_set_by(each.__code__)

    def note_push(self, values: Mapping[str, object], *, is_persistent: bool = False) -> None:
        """Record that these values are pushed."""
        for key, value in values.items():
            name = key.partition(".")[0].partition("[")[0]
            pushed = _fingerprint(value) if name == key else None
            self._note([name], pushed, is_bound=True, is_persistent=is_persistent)
            if name != key:
                self._note_text(key)

    def note_assigned(self, assigned: Assigned, *, is_persistent: bool = False) -> None:
        """Record that engines run code which sets these names."""
        program = _program()
        # Not np.append(...), which changes nothing.
        changed = [n for n in assigned.changed if type(program.get(n)) is not ModuleType]
        # What an initializer changes in place stays on the engines, as if it had assigned it.
        self._note(changed, None, is_bound=is_persistent, is_persistent=is_persistent)
        self._note(assigned.bound, None, is_bound=True, is_persistent=is_persistent)

    def note_call(self, function: object, call: Call, *, is_persistent: bool = False) -> None:
        """Record that all engines of a view make this call."""
        while type(function) is partial:
            function = function.func
        if type(function) is not FunctionType:
            return
        code, home = function.__code__, function.__globals__
        if code is not self._latest:
            self._note_words(function)
        if call[0] == BOUND or "globals" in code.co_names:
            guessed = assigned_in_namespace(code, (*call[1], call[2]))
            self.note_assigned(guessed, is_persistent=is_persistent)
        if code is self._harmless:
            return
        if home is _program():
            assigned = assigned_by_function(function)
            self._harmless = None if any(assigned) else code
            self.note_assigned(assigned, is_persistent=is_persistent)
        elif is_own(module := str(home.get("__name__"))) and not is_persistent:
            # Functions of modules are shipped by name, so their readers are unknown. One that
            # reads what it sets probably fills a cache, and does so on any engine.
            names = assigned_by_code(code).bound
            if names and names.isdisjoint(facts_of(code).global_names):
                self._readers |= {f"{module}.{name}": f"the module {module}" for name in names}
                dotted = [f"{module}.{name}" for name in names]
                self._note(dotted, None, is_bound=False, is_persistent=False)

    def _note(
        self, names: Iterable[str], pushed: object, *, is_bound: bool, is_persistent: bool
    ) -> None:
        for name in names:
            before = self._settings.get(name)
            # New engines would get the older, persistent value, whatever the program has.
            is_outdated = before is not None and (before.is_persistent or before.is_outdated)
            self._settings[name] = _Setting(
                frozenset(self._ledger.engines),
                is_persistent,
                is_outdated and not is_persistent,
                is_bound or (before is not None and before.is_bound),
                pushed,
                _fingerprint(_program().get(name, _MISSING)),
            )
            self._warned_lacking.discard(name)

    def forget(self) -> None:
        """Forget all names, because all engines were cleared or the client is closed."""
        self._settings.clear()

    def note_reader(self, function: FunctionType, names: Sequence[str]) -> None:
        """Record that a shipped function reads these globals; see `variables.observers`."""
        own = assigned_by_code(function.__code__)
        # A function that sets what it reads keeps a cache or a counter, on any engine.
        read = [name for name in names if name not in own.bound and name not in own.changed]
        self._readers.update(dict.fromkeys(read, function.__name__))
        for text in (*self._rebound(read), *self._lacking(read)):
            warn_user(text, CorrectnessWarning)

    def warn_of_new_engines(self) -> None:
        """Warn about names that new engines lack, before a task is submitted."""
        for text in self.take_warnings():
            warn_user(text, CorrectnessWarning)

    def take_warnings(self) -> list[str]:
        """Return warnings about names that new engines lack, each once."""
        self.checked = self._ledger.engines
        return list(self._lacking(list(self._settings)))

    def _rebound(self, names: Collection[str]) -> Iterator[str]:
        for name in names:
            setting, value = self._settings.get(name), _program().get(name, _MISSING)
            if setting is None or not setting.is_bound or name in self._warned_rebound:
                continue
            is_same = _fingerprint(value) in (setting.local, setting.pushed)
            has_holder = (
                setting.is_persistent or setting.known_ids & self._ledger.engines.keys()
            )
            if value is not _MISSING and not is_same and has_holder:
                self._warned_rebound.add(name)
                yield (
                    f"{self._readers[name]} reads {name!r}, which you set on the engines and"
                    " later assigned in this program. Tasks use the value of the engines. To"
                    f" use the new one, push it: rc[:].push({{{name!r}: {name}}})"
                )

    def _lacking(self, names: Collection[str]) -> Iterator[str]:
        for name in names:
            setting, reader = self._settings.get(name), self._readers.get(name)
            if (
                not (setting and reader)
                or setting.is_persistent
                or name in self._warned_lacking
            ):
                continue
            new_ids = sorted(self._ledger.engines.keys() - setting.known_ids)
            value = _program().get(name, _MISSING)
            # Without any value, the task raises a NameError that explains itself.
            has_other = value is not _MISSING and _fingerprint(value) != setting.pushed
            if new_ids and (has_other or setting.is_outdated or "." in name):
                self._warned_lacking.add(name)
                yield (
                    f"engine {new_ids[0]} joined after you set {name!r} on the other engines,"
                    f" so {reader} uses a different value there, and results may be wrong. To"
                    " set up all engines, use rc.add_initializer(f) or push(..., persist=True)"
                )
