"""Warns if several tasks get copies of one random generator, and so draw equal numbers."""

from __future__ import annotations

import math
import pickle
import sys
from collections.abc import Sequence
from typing import Any

from parallelz.client.wire.outgoing.definitions import Fixed
from parallelz.serialize.by_value.copied_rng import (
    Found,
    advice_for,
    generators_among,
    library_of,
)
from parallelz.serialize.payload import Call, arguments_in
from parallelz.serialize.reducers.table import copied_generators
from parallelz.system.warn_user import warn_user

SWEEP_S = 1.0
SWEEP_EACH_S = 2e-5  # added for each generator, so that many take no more than 1 % of the time


class SentGenerators:
    """Warns if several tasks of a client get the same random generator in the same state."""

    def __init__(self) -> None:
        # Each generator and the hash of its state, by id. Those of numpy and torch allow no
        # weak reference, so `tick` drops the ones that nothing else refers to.
        self._sent: dict[int, tuple[object, int]] = {}
        self._sweep_s = 0.0

    def check(
        self,
        function_name: str,
        calls: Sequence[Call],
        copies_count: int = 1,
        function: object = None,
    ) -> None:
        """Check calls that were just pickled, if a generator was pickled with them.

        Parameters
        ----------
        copies_count
            How many engines get each call.
        function
            Its code determines which generators in the arguments it can reach.
        """
        if not copied_generators:
            return
        copied_generators.clear()
        inside: dict[int, list[Found]] = {}  # by the id of an argument
        code = function.function if isinstance(function, Fixed) else function
        code = code if callable(code) else None
        for call in calls:
            found: dict[int, Found] = {}
            for argument in arguments_in(call):
                if id(argument) not in inside:
                    inside[id(argument)] = list(generators_among({"": argument}, code))
                found |= {id(each.generator): each for each in inside[id(argument)]}
            again = [each for each in found.values() if self._note(each) or copies_count > 1]
            if again:
                warn_user(
                    f"a task of {function_name} gets a copy of the same random generator as"
                    f" another, so they draw the same numbers. {advice_for(again[0].generator)}"
                )
                return

    def _note(self, found: Found) -> bool:
        """Remember a generator; return whether an earlier call had it in the same state."""
        _, generator, source = found
        state = hash((id(source), _state_of(source, generator)))
        _, before = self._sent.get(id(generator), (None, None))
        self._sent[id(generator)] = (generator, state)
        return before == state

    def tick(self, now_s: float) -> float:
        """Forget generators that the program has dropped; return when to call this again."""
        if not self._sent:
            return math.inf
        if now_s >= self._sweep_s:
            for key, entry in self._sent.copy().items():
                if sys.getrefcount(entry[0]) <= 2:  # the entry, and the argument
                    del self._sent[key]
            self._sweep_s = now_s + SWEEP_S + SWEEP_EACH_S * len(self._sent)
        return self._sweep_s


def _state_of(source: Any, generator: Any) -> bytes:  # noqa: ANN401 - of any library
    """Return the state that changes when a generator, or its sampler, draws numbers."""
    if library_of(generator) == "torch":  # whose pickle has the address of a tensor
        return bytes(generator.get_state().tolist())
    return pickle.dumps((generator, getattr(source, "num_generated", None)))
