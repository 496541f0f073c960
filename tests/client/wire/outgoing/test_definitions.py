"""Which functions are sent, and what the user is told about the time that this takes."""

from __future__ import annotations

from typing import Any

import numpy as np
import pytest

from parallelz.client.wire.outgoing import definitions
from parallelz.client.wire.outgoing.definitions import Definitions


def test_many_calls_that_look_long_for_changes_are_told_of_once(
    monkeypatch: pytest.MonkeyPatch, recwarn: pytest.WarningsRecorder
) -> None:
    monkeypatch.setattr(definitions, "CHECK_S_MAX", 0.0)
    monkeypatch.setattr(definitions, "CHECKS_S_MAX", 0.0)
    main: dict[str, Any] = {"__name__": "__main__", "table": {"a": np.ones(2**23)}}
    exec("def work(): return table", main)
    sent = Definitions(lambda buffers: buffers)
    sent.needed(sent.of(main["work"]))
    assert not recwarn.list
    for _ in range(3):
        sent.of(main["work"])
    (told,) = recwarn.list
    assert "each call of work takes" in str(told.message)
    assert "array.flags.writeable = False" in str(told.message)


def test_a_loop_that_compares_a_large_dictionary_is_told_its_name(
    monkeypatch: pytest.MonkeyPatch, recwarn: pytest.WarningsRecorder
) -> None:
    monkeypatch.setattr(definitions, "CHECK_S_MAX", 0.0)
    monkeypatch.setattr(definitions, "CHECKS_S_MAX", float("inf"))
    monkeypatch.setattr(definitions, "LOOP_COUNT_MAX", 2)
    places = dict.fromkeys(range(200_000))
    main: dict[str, Any] = {"__name__": "__main__", "places": places, "few": {}}
    exec("def work(): return places, few", main)
    sent = Definitions(lambda buffers: buffers)
    for _ in range(10):
        sent.needed(sent.of(main["work"]))
    (told,) = recwarn.list
    assert "large global values ('places')," in str(told.message)
