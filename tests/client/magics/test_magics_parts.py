"""The parts of the magics that need no engines."""

from __future__ import annotations

import pytest

from parallelz.client.magics.cell_output import HOLD_S, HeldText
from parallelz.client.magics.completion import code_for_engines
from parallelz.client.magics.parallel_magics import expanded
from parallelz.ids import ranges_text


def test_lines_that_all_have_written_are_shown_at_once() -> None:
    held = HeldText(2)
    held.add(0, "a\nb\n", 0.0)
    assert held.take(0.01, is_last=False) == []
    held.add(1, "a\n", 0.02)
    assert held.take(0.02, is_last=False) == [([0, 1], "a\n")]
    held.add(1, "b\nc", 0.03)
    assert held.take(0.03, is_last=False) == [([0, 1], "b\n")]
    assert held.take(0.03, is_last=True) == [([1], "c")]
    assert held.take(9.0, is_last=True) == []


def test_what_others_do_not_write_is_shown_after_a_moment() -> None:
    held = HeldText(3)
    held.add(0, "a\nunfin", 0.0)
    held.add(2, "a\n", 0.1)
    assert held.take(HOLD_S / 2, is_last=False) == []
    assert held.take(HOLD_S, is_last=False) == [([0, 2], "a\n")]
    assert held.take(1.5 * HOLD_S, is_last=False) == []
    assert held.take(2 * HOLD_S, is_last=False) == [([0], "unfin")]


@pytest.mark.parametrize(
    ("ids", "text"), [([0], "0"), ([2, 0, 1], "0-2"), ([0, 1, 3, 7, 8], "0-1,3,7-8")]
)
def test_ids_are_written_as_ranges(ids: list[int], text: str) -> None:
    assert ranges_text(ids) == text


@pytest.mark.parametrize(
    ("code", "result"),
    [
        ("x = $n", "x = 3"),
        ("x = $data.real + {n * 2}", "x = 3 + 6"),
        ("x = $missing + {missing}", "x = $missing + {missing}"),
        ("cost = '$$5'", "cost = '$5'"),
        ("open('{name}.txt')", "open('a b.txt')"),
        ("print(f\"{n}\", rf'{n}')", "print(f\"{n}\", rf'{n}')"),
        ("{n, 1}; {1}; {}; {'n': n}", "{n, 1}; {1}; {}; {'n': n}"),
        ("{i for i in range(n)}", "{i for i in range(n)}"),
    ],
)
def test_values_are_inserted_where_python_has_no_braces(code: str, result: str) -> None:
    assert expanded(code, {"n": 3, "data": 3, "name": "a b"}) == result


@pytest.mark.parametrize(
    ("text", "is_automatic", "place"),
    [
        ("%px np.lin", False, ("np.lin", 6)),
        ("  %px  a", False, ("a", 1)),
        ("%px", False, None),
        ("%pxconfig --t", True, None),
        ("np.lin", False, None),
        ("np.lin", True, ("np.lin", 6)),
        ("%%px --targets 0\nnp.lin", False, ("np.lin", 6)),
        ("%%time\nnp.lin", False, None),
    ],
)
def test_code_for_engines_is_found(
    text: str, is_automatic: bool, place: tuple[str, int] | None
) -> None:
    *before, last = text.split("\n")
    found = code_for_engines(text, len(before), len(last), "px", is_automatic=is_automatic)
    assert found == place
