"""What terminals and notebooks show when calls have failed."""

from __future__ import annotations

import os

from parallelz import CompositeError, EngineError, RemoteError
from parallelz.display.error_text import remote_traceback
from parallelz.display.item_notes import item_note, note_on

FRAMES = """Traceback (most recent call last):
  File "/home/ada/fit.py", line 3, in misfit
    pd.read_csv(path)
  File "/env/site-packages/pandas/io/readers.py", line 9, in read_csv
    return _read(path)
           ^^^^^^^^^^^
  File "pandas/_libs/parsers.pyx", line 5, in _read
"""
HOW_TO_SHOW = "catching the error and calling its print_traceback()"


def failure(item: int, message: str, name: str = "OSError") -> RemoteError:
    where = {"engine_id": item % 2, "method": "misfit"}
    error = RemoteError(name, message, f"{FRAMES}{name}: {message}\n", where)
    error.add_note(note_on(range(item, item + 1)))
    return error


def test_one_cause_is_shown_once_with_its_items_and_without_libraries() -> None:
    error = CompositeError("2 failed", [failure(1, "no 'a.csv'"), failure(4, "no 'b.csv'")])
    assert remote_traceback(error, []).splitlines() == [
        "CompositeError: 2 failed",
        "",
        "misfit failed for items 1, 4 on engines 0 to 1:",
        *FRAMES.splitlines()[:3],
        f"  [2 frames in pandas; {HOW_TO_SHOW} shows them]",
        "OSError: no 'a.csv'",
        "Also for item 4 on engine 0: OSError: no 'b.csv'",
    ]


def test_libraries_are_named_with_the_separator_of_this_system() -> None:
    error = RemoteError("OSError", "no", FRAMES.replace("/", os.sep), {})
    assert "[2 frames in pandas;" in remote_traceback(error, [])


def test_each_cause_has_its_own_section_and_the_text_stays_short() -> None:
    lost = EngineError("engine 3 died")
    lost.add_note(note_on(range(500, 510)))
    errors = [lost, *(failure(item, f"bad {item}") for item in range(100))]
    errors += [failure(200 + n, "odd", name) for n, name in enumerate("ABCDE")]
    shown = remote_traceback(CompositeError("many failed", errors), [])
    assert shown.index("for items 0 to 99") < shown.index("for items 500 to 509:\nEngineError")
    assert "... and 96 more like these" in shown
    assert shown.endswith("... and 3 more with other causes")
    assert len(shown.splitlines()) < 35


def test_other_notes_are_kept() -> None:
    error = failure(0, "bad")
    error.add_note("use a copy")
    assert remote_traceback(error, []).endswith("OSError: bad\nuse a copy")


def test_the_first_few_items_of_a_cause_are_shown() -> None:
    errors = [failure(item, "empty") for item in range(9)]
    for item, error in enumerate(errors):
        error.add_note(item_note(item, f"'{item}.csv'"))
    lines = remote_traceback(CompositeError("9 failed", errors), []).splitlines()
    assert lines[3:7] == [item_note(k, f"'{k}.csv'") for k in range(4)]
    assert lines[-1] == "OSError: empty"
