"""Builds the patch for a map of a view, whose user may keep state on the engines.

It differs from that of `parallelz.map` in two ways. What tasks count or collect in a module
belongs to their engines. And because people call these maps in tight loops, one that is neither
saved nor cached leaves large data alone; the linter then warns if a task reads it.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from functools import cached_property
from typing import ClassVar

from parallelz.client.wire.outgoing.module_changes import ModuleChanges
from parallelz.options.map_mode import MapMode
from parallelz.pitfalls.linter import Linter
from parallelz.serialize.functions.definitions import Definition
from parallelz.serialize.module_state.assignments import reads_variable
from parallelz.serialize.module_state.packing import Ranks, grouped
from parallelz.serialize.module_state.sent_code import SentCode
from parallelz.serialize.module_state.withholding import Withheld
from parallelz.settings import PAYLOAD_BYTES_MAX
from parallelz.system.imports import snapshots
from parallelz.system.imports.baseline import Baseline
from parallelz.system.imports.places import ATTRIBUTE, FIELD, Absent
from parallelz.system.imports.snapshots import Change

SPARE_BYTES = 64 * 1024  # of the history's limit, for the rest of the patch and initializers

_TOO_LARGE = Withheld("it is too large for the history", is_doubtful=False)


class ViewChanges(ModuleChanges):
    """Finds the changes to the user's modules, such as ``config.N = 5``, for a map of a view.

    A view's engines keep their state between maps. So unlike `parallelz.map`, it does not send
    variables in which tasks count or collect. Unless `mode` asks for large changes, it also
    skips large data, to keep maps in a tight loop fast.
    """

    _unchanged: ClassVar[Baseline | None] = None  # from the latest map, if it had no changes

    def __init__(
        self,
        function: Callable[..., object],
        sequences: Sequence[Iterable[object]],
        direct_code: SentCode,
        linter: Linter,
        mode: MapMode,
    ) -> None:
        super().__init__(function, sequences, direct_code, linter)
        self._patch = self._patch._replace(keeps_engine_state=True)
        self._is_quick = not mode.large_changes
        self._room_bytes = PAYLOAD_BYTES_MAX - SPARE_BYTES
        self._left_behind: set[str] = set()

    def has_any(self) -> bool:
        """Return whether the program has changed one of its modules, as by ``config.N = 5``.

        Engines import these modules themselves, so a map must then bring them a *patch* with
        the changes. Otherwise it can skip that work. A change that was undone since counts,
        too, if another module was imported in between.
        """
        compared, baseline = self._snapshots.values(), ViewChanges._unchanged
        if baseline and self._is_quick:
            changes = baseline.changes_since(compared)
            if changes is not None and all(change.is_by_package for change in changes):
                return False
        ViewChanges._unchanged = None
        if not all(change.is_by_package for change in (*self._changes, *self._at_imports)):
            return True
        ViewChanges._unchanged = Baseline(compared)
        return False

    def added_to(self, definition: Definition) -> Definition:
        """Return the pickled function with the changes to the user's modules attached.

        The first call warns of changes that the map reads, but that are not sent.
        """
        is_first = not self._patch.states
        if definition.payload.nbytes < self._room_bytes:  # or no history keeps it anyway
            self._room_bytes -= definition.payload.nbytes
        patched = super().added_to(definition)
        if is_first and self._is_quick:
            known = {change.label for change in self._changes} - self._left_behind
            self._linter.check_other_changes(self._function, definition, known)
        return patched

    @cached_property
    def _at_imports(self) -> list[Change]:
        lists = {id(each.before): each.before or [] for each in self._snapshots.values()}
        return [change for changes in lists.values() for change in changes]

    @cached_property
    def _altered(self) -> set[int]:
        compared, readings = self._snapshots.values(), self._readings
        return snapshots.altered_ids(compared, is_quick=self._is_quick, readings=readings)

    def _add_expected(self, unsent: list[Change]) -> None:
        # This reads the data of modules. It pays if one was built from the program's settings.
        if not self._is_quick or any(not change.is_by_import for change in self._at_imports):
            super()._add_expected(unsent)

    def _withheld_among(self, changes: list[Change]) -> dict[Change, Withheld]:
        withheld = super()._withheld_among(changes)
        for change in changes:
            if change in withheld or change.is_by_import:
                continue
            if why := self._why_of_engines(change):
                withheld[change] = why
            elif self._may_be_filled_by_tasks(change):
                withheld[change] = Withheld("its tasks may fill it there", is_doubtful=True)
        return withheld

    def _may_be_filled_by_tasks(self, change: Change) -> bool:
        """Return whether the tasks use an object that was filled by code that cannot be found.

        The program has tried a function that runs ``numpy.add.at(COUNTS, x, 1)`` or
        ``heapq.heappush(BEST, x)``. If that change were sent, the tasks would add to a copy,
        and the engine's own `COUNTS` would stay empty.
        """
        is_in_place = change.place[0] not in (ATTRIBUTE, FIELD) or change.value is change.old
        is_setting = type(change.node.value) is dict and change.old is not Absent
        if not is_in_place or is_setting:  # ``options["dt"] = 2``
            return False
        if not self._tasks.users_of(change) or self._program.assigns(change):
            return False
        return self._program.has_tried_tasks  # otherwise it is a setting: ``model.fit(data)``

    def _why_of_engines(self, change: Change) -> Withheld | None:
        """Return why a change is withheld if the tasks count or collect in that variable.

        Suppose that the function runs ``CALLS += 1`` or ``FOUND.append(x)``, and the program
        has tried it once. Each engine must still start from the value of its import, because
        the user collects these values from the engines later.
        """
        writers = self._tasks.writers_of(change)
        is_variable = change.place[0] in (ATTRIBUTE, FIELD)
        if is_variable:
            writers = [writer for writer in writers if reads_variable(writer, change)]
        if not writers or change.old is None:  # ``if PATH is None: PATH = DEFAULT``
            return None
        if is_variable:
            is_tally = type(change.value) in (int, float) and not self._program.assigns(change)
        else:
            is_tally = type(change.node.value) is list
        return Withheld(f"{writers[0].__qualname__} changes it there", not is_tally)

    def _unsendable_among(self, ranks: Ranks) -> dict[Change, Withheld]:
        if not self._is_quick:
            return super()._unsendable_among(ranks)
        unsendable = super()._unsendable_among(ranks)
        sendable = {change: rank for change, rank in ranks.items() if change not in unsendable}
        by_label = grouped(sendable, lambda change: change.label)
        sizes = {label: self._packer.dump(some).nbytes for label, some in by_label.items()}
        large = set()
        room_bytes = self._room_bytes
        for label in sorted(sizes, key=lambda label: (sizes[label], label)):
            room_bytes -= sizes[label]
            if room_bytes < 0:
                large.add(label)
        self._left_behind |= large
        return unsendable | {change: _TOO_LARGE for change in ranks if change.label in large}
