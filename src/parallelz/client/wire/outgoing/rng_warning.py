"""Warns if several tasks get copies of one random generator, and so draw equal numbers."""

from __future__ import annotations

import pickle
from collections.abc import Mapping, Sequence
from typing import Any

from parallelz.client.wire.outgoing.definitions import Fixed
from parallelz.lru import LRU
from parallelz.serialize.by_value.copied_rng import (
    Found,
    advice_for,
    generators_among,
    library_of,
)
from parallelz.serialize.payload import Call, arguments_in
from parallelz.serialize.reducers.table import copied_generators
from parallelz.system.warn_user import warn_user

_SENT_COUNT_MAX = 16


class SentGenerators:
    """Warns if several tasks of a client get the same random generator in the same state."""

    def __init__(self) -> None:
        # The latest ones and their states, by id. The reference keeps the id from being reused.
        self._sent: LRU[int, tuple[object, bytes]] = LRU(_SENT_COUNT_MAX)

    def check(
        self,
        function_name: str,
        calls: Sequence[Call],
        copies_count: int = 1,
        function: object = None,
        seen: set[int] | None = None,
    ) -> None:
        """Check calls that were just pickled, if a generator was pickled with them.

        Parameters
        ----------
        copies_count
            How many engines get each call.
        function
            Its code determines which generators in the arguments it can reach.
        seen
            The ids of the generators in earlier calls of the map, which must still exist.
        """
        if not copied_generators:
            return
        copied_generators.clear()
        seen = set() if seen is None else seen
        inside: dict[int, list[Found]] = {}  # by the id of an argument
        code = function.function if isinstance(function, Fixed) else function
        code = code if callable(code) else None
        for call in calls:
            found: dict[int, Found] = {}
            for argument in arguments_in(call):
                if id(argument) not in inside:
                    inside[id(argument)] = list(generators_among({"": argument}, code))
                found |= {id(each.source): each for each in inside[id(argument)]}
            is_again = copies_count > 1 or not seen.isdisjoint(found)
            if len(calls) == 1 and self._were_sent(found):
                is_again = True
            if found and is_again:
                generator = next(iter(found.values())).generator
                warn_user(
                    f"several tasks of {function_name} get a copy of the same random generator,"
                    f" so they draw the same numbers. {advice_for(generator)}"
                )
                return
            seen.update(found)

    def _were_sent(self, generators: Mapping[int, Found]) -> bool:
        """Return whether an earlier call had one of these generators in the same state."""
        is_again = False
        for key, (_, generator, source) in generators.items():
            state = _state_of(source, generator)
            is_again |= self._sent.get(key, (None, b""))[1] == state
            self._sent.put(key, (source, state))
        return is_again


def _state_of(source: Any, generator: Any) -> bytes:  # noqa: ANN401 - of any library
    """Return the state that changes when a generator, or its sampler, draws numbers."""
    if library_of(generator) == "torch":  # whose pickle has the address of a tensor
        return bytes(generator.get_state().tolist())
    return pickle.dumps((generator, getattr(source, "num_generated", None)))
