"""What the steps of one client or pool have changed on this engine."""

from __future__ import annotations

from collections.abc import Iterable, Mapping

from parallelz.serialize.functions.definitions import DefinedFunction
from parallelz.serialize.modules.program_settings import Override
from parallelz.serialize.namespace.injected import Binding, current_injected_globals
from parallelz.serialize.setups.slots import Global, Slot, State


class Setup:
    """The slots that belong to a client or a pool, and its progress through its steps.

    Attributes
    ----------
    is_private
        See `stack`.
    number
        Of the last step that has succeeded.
    functions
        A global that a step has changed in place lives only as long as a function has it.
    shared_versions
        Of the globals that came with a client's steps, of which its pools get no new copies.
    is_in_place
        Whether all slots have this setup's states. An interrupt may hit `enter` or `leave`.
    """

    def __init__(self, name: str, *, is_private: bool) -> None:
        self.name, self.is_private = name, is_private
        self.number = 0
        self.errors: dict[int, BaseException] = {}
        self.functions: list[DefinedFunction] = []
        self.shared_versions: set[str] = set()
        self.settings: dict[str, Override] = {}
        self.is_running = self.is_in_place = False
        self._own: dict[Slot, State] = {}  # while it is not in place
        self._outer: dict[Slot, State] = {}  # what it hides while it is in place
        self._entered_with: Mapping[str, Binding] = {}

    def take(self, changes: Iterable[tuple[Slot, State]]) -> None:
        """Make slots belong to this setup, given the states that they had before."""
        for slot, state in changes:
            self._outer.setdefault(slot, state)

    def take_globals(self, before: Mapping[str, Binding], names: Iterable[str] = ()) -> None:
        """Take these names, and all that were assigned or deleted since `before`."""
        changed = [*names, *current_injected_globals().assigned_since(before)]
        self.take((Global(name=name), before.get(name, Binding())) for name in changed)

    def release(self, names: Iterable[str]) -> None:
        """Stop treating these names as part of the setup."""
        for name in names:
            self._outer.pop(Global(name=name), None)

    def prepare(self) -> None:
        """Save the states that `enter` will hide."""
        current_injected_globals().unshadow()
        self._outer = {slot: slot.read() for slot in self._own}
        if self.is_private:
            self._entered_with = current_injected_globals().bindings()

    def enter(self) -> None:
        """Put the setup in place."""
        for slot, state in self._own.items():
            slot.write(state)
        self.is_in_place = True
        self._own = {}  # or it would keep alive what tasks replace

    def leave(self) -> None:
        """Take the setup away. A client's names stay as fallbacks, if nobody else sets them."""
        current_injected_globals().unshadow()
        if self.is_in_place:
            if self.is_private:
                self.take_globals(self._entered_with)
            self._own = {slot: slot.read() for slot in self._outer}
            self.is_in_place = False
        for slot, state in self._outer.items():
            stays = type(slot) is Global and not self.is_private and state.is_weak
            slot.write(self._own[slot].as_fallback() if stays else state)
        self._outer, self._entered_with = {}, {}
