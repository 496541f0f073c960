"""`%px` and its relatives, in a shell of IPython."""

from __future__ import annotations

import doctest
import re
import signal
import sys
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest
from helpers_ipython import running_shell
from IPython.core.completer import provisionalcompleter
from IPython.core.interactiveshell import InteractiveShell

from parallelz import AlreadyDisplayedError, AsyncResult, Client, CompositeError
from parallelz.system.processes.own_signals import signal_self

pytestmark = pytest.mark.process

TIMEOUT_S = 30

Run = Callable[[str], Any]


@pytest.fixture(scope="module")
def shell(cluster: Client) -> Iterator[InteractiveShell]:
    """Return a shell, whose user has the client `rc`."""
    with running_shell() as shell:
        shell.user_ns["rc"] = cluster
        yield shell


@pytest.fixture
def run(shell: InteractiveShell, rc: Client, monkeypatch: pytest.MonkeyPatch) -> Run:
    """Return a function that runs a cell and returns its value, or raises its error."""
    # On a busy machine, one engine may be far behind the other.
    monkeypatch.setattr("parallelz.client.magics.cell_output.HOLD_S", TIMEOUT_S)
    monkeypatch.setattr("parallelz.client.magics.cell_watch.HOLD_S", TIMEOUT_S)
    monkeypatch.setattr("parallelz.client.views.direct.ANSWER_TIMEOUT_S", TIMEOUT_S)
    rc.activate()

    def run(cell: str) -> Any:
        result = shell.run_cell(cell)
        if error := result.error_before_exec or result.error_in_exec:
            raise error
        return result.result

    return run


def test_a_line_and_a_cell_run_on_all_engines(run: Run, rc: Client) -> None:
    run("%px a = 5")
    run("%%px\nb = a + 1\nc = b + 1")
    assert rc[:]["c"] == [7, 7]


def test_values_are_shown_with_their_engines(
    run: Run, capsys: pytest.CaptureFixture[str]
) -> None:
    run("%px 'x' * 3")
    shown = capsys.readouterr().out
    assert re.fullmatch(r"Out\[0:\d+\]: 'xxx'\nOut\[1:\d+\]: 'xxx'\n", shown)


def test_what_all_engines_print_is_shown_once(
    run: Run, rc: Client, capsys: pytest.CaptureFixture[str]
) -> None:
    rc[:].scatter("rank", range(2), flatten=True, block=True)
    run("%px print('same')")
    assert capsys.readouterr().out == "[stdout:0-1] same\n"
    run("%px print(rank)")
    assert capsys.readouterr().out == "[stdout:0] 0\n[stdout:1] 1\n"
    run("%px print('a table\\nof two lines')")
    assert capsys.readouterr().out == "[stdout:0-1] \na table\nof two lines\n"


class Terminal:
    """Keeps what is written to stdout, and calls a function after each text."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch, then: Callable[[str], object]) -> None:
        self.shown = ""
        self._then = then
        monkeypatch.setattr(sys, "stdout", self)

    def write(self, text: str) -> None:
        self.shown += text
        self._then(text)

    def flush(self) -> None:
        pass


def test_output_is_shown_while_the_engines_run(
    run: Run, rc: Client, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    go = tmp_path / "go"
    rc[:].push({"go": str(go)}, block=True)
    terminal = Terminal(monkeypatch, lambda text: "begun" in text and go.touch())
    run(
        "%%px --targets [0]\nimport os, time\nprint('begun')\nwhile not os.path.exists(go):\n"
        "    time.sleep(0.01)\nprint('end')"
    )
    assert terminal.shown == "[stdout:0] begun\nend\n"


@pytest.mark.parametrize(
    ("targets", "expected"),
    [("all", [1, 1]), ("0", [1, 0]), ("[1]", [0, 1]), ("::2", [1, 0]), ("$chosen", [0, 1])],
)
def test_a_cell_can_run_on_some_engines(
    run: Run, rc: Client, targets: str, expected: list[int]
) -> None:
    rc[:]["a"] = 0
    run("chosen = 1")
    run(f"%%px --targets {targets}\na = 1")
    assert rc[:]["a"] == expected


def test_the_singular_of_targets_works_too(run: Run, rc: Client) -> None:
    rc[:]["a"] = 0
    run("%%px --target 1\na = 1")
    assert rc[:]["a"] == [0, 1]


def test_a_missing_engine_takes_one_line(
    run: Run, rc: Client, capsys: pytest.CaptureFixture[str]
) -> None:
    with pytest.raises(IndexError):
        run("%%px --targets 7\n1")
    assert (
        capsys.readouterr().out == "IndexError: No such engine: 7. The present ids are 0, 1\n"
    )


def test_wrong_options_are_explained(run: Run, capsys: pytest.CaptureFixture[str]) -> None:
    for cell, message in (
        ("%%px --targets nobody\n1", "Give engines such as all, 0, [0,1] or ::2"),
        ("%%px --signal-on-interrupt SIGNONE\n1", "there is no signal 'SIGNONE'"),
        ("%px --targets 0 a = 1", "behind %pxconfig"),
    ):
        with pytest.raises(Exception):  # noqa: B017, PT011
            run(cell)
        assert message in capsys.readouterr().err


def test_a_cell_that_does_not_block_returns_its_result(
    run: Run, capsys: pytest.CaptureFixture[str]
) -> None:
    result = run("%%px --noblock --out kept --name first\nprint('here')\n7")
    assert isinstance(result, AsyncResult)
    assert result.label == ["first"] * 2
    assert run("kept") is result
    capsys.readouterr()
    run("%pxresult")
    assert starts(capsys) == ["[stdout:0-1]", "Out[0:", "Out[1:"]
    run("%pxresult --group-outputs engine")
    assert starts(capsys) == ["[stdout:0]", "[stdout:1]", "Out[0:", "Out[1:"]


def starts(capsys: pytest.CaptureFixture[str]) -> list[str]:
    """Return the first words of the lines that were shown, and of values the engine."""
    return [
        re.split(r" |(?<=^Out\[.:)", line)[0] for line in capsys.readouterr().out.splitlines()
    ]


def test_an_error_of_all_engines_is_shown_once(
    run: Run, capsys: pytest.CaptureFixture[str]
) -> None:
    with pytest.raises(AlreadyDisplayedError) as info:
        run("%%px\ndef half(x):\n    return x / 0  # the culprit\nhalf(1)")
    assert str(info.value) == "2 errors"
    shown = capsys.readouterr()
    assert shown.err.startswith("[error:0-1] the same error on 2 engines:\n")
    assert shown.err.count("return x / 0  # the culprit") == 1
    assert shown.err.count("ZeroDivisionError") == 1
    assert shown.out == "2 errors\n"


def test_without_streaming_the_error_itself_is_raised(run: Run) -> None:
    with pytest.raises(CompositeError):
        run("%%px --no-stream\n1/0")


def test_values_from_here_are_inserted_but_not_into_python(run: Run, rc: Client) -> None:
    rc[:]["x"] = "engine"
    run("x = 'client'; n = 3")
    run("%px a = $n + {n + 1}; b = f'{x}'; c = {1, 2}; d = {'n': 1}; e = '{x}'")
    names = ["a", "b", "c", "d", "e"]
    assert rc[0].pull(names, block=True) == [7, "engine", {1, 2}, {"n": 1}, "client"]


def press_ctrl_c() -> None:
    signal_self(signal.SIGINT)


def test_ctrl_c_interrupts_the_engines_and_gives_the_prompt_back(
    run: Run, rc: Client, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    rc[:]["kept"] = 1
    terminal = Terminal(monkeypatch, lambda text: "begun" in text and press_ctrl_c())
    run(
        "%%px --targets [0]\nimport time\ntry:\n    print('begun')\n    time.sleep(60)\n"
        "finally:\n    print('saved')"
    )
    assert terminal.shown == "[stdout:0] begun\nsaved\n"
    assert "Received Keyboard Interrupt. Sending signal SIGINT" in capsys.readouterr().err
    assert rc[:].pull("kept", block=False).get(TIMEOUT_S) == [1, 1]


STUBBORN = """%%px --targets 0
import os, time
try:
    print("begun")
    time.sleep(60)
except KeyboardInterrupt:
    print("not begun again")
    while not os.path.exists(go):
        time.sleep(0.01)"""


def test_a_second_ctrl_c_ends_the_waiting_for_an_engine_that_goes_on(
    run: Run,
    rc: Client,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    capsys: pytest.CaptureFixture[str],
) -> None:
    go = tmp_path / "go"
    rc[:]["go"] = str(go)
    Terminal(monkeypatch, lambda text: "begun" in text and press_ctrl_c())
    run(STUBBORN)
    assert "rc.shutdown([0], restart=True)" in capsys.readouterr().err
    go.touch()
    rc[0].apply_async(abs, 1).get(TIMEOUT_S)


def test_autopx_sends_cells_until_it_is_called_again(
    run: Run, rc: Client, capsys: pytest.CaptureFixture[str]
) -> None:
    run("%autopx")
    run("px = 5\nb = px + 1")
    run("%autopx")
    run("b = 'here'")
    assert rc[:]["b"] == [6, 6]
    assert capsys.readouterr().out == "%autopx enabled\n%autopx disabled\n"


def test_a_cell_can_run_here_too(run: Run, rc: Client) -> None:
    run("%%px --local\na = 'everywhere'")
    assert run("a") == "everywhere"
    assert rc[:]["a"] == ["everywhere"] * 2
    run("only_here = 1")
    with pytest.raises(AlreadyDisplayedError, match="1 error"):  # so that no more cells run
        run("%%px --local\nif 'only_here' in globals(): 1 / 0")


def test_configuration_lasts_and_suffixes_keep_views_apart(
    run: Run, rc: Client, capsys: pytest.CaptureFixture[str]
) -> None:
    rc.activate(1, "_one")
    run("%pxconfig --verbose --targets 0")
    run("%px a = 'zero'")
    run("%px_one a = 'one'")
    assert rc[:]["a"] == ["zero", "one"]
    assert capsys.readouterr().out == "Parallel execution on engine(s): 0\n"
    run("%pxconfig")
    assert capsys.readouterr().out.startswith("targets=0 block=True stream=True")


def test_the_extension_uses_the_client_that_has_a_name(
    run: Run, rc: Client, cluster_profile_dir: Path
) -> None:
    with Client(profile_dir=cluster_profile_dir) as other:
        run("%load_ext parallelz")
        run("%%px --noblock --out result\na = 1")
        assert run("result").msg_ids[0] in rc.history
        assert not other.history


def _sessions() -> Iterator[tuple[str, str]]:
    """Yield each input of the page about magics, with the output below it."""
    page = (Path(__file__).parents[4] / "docs" / "notebooks.md").read_text()
    for block in re.findall(r"^```ipythonconsole\n(.*?)^```", page, re.DOTALL | re.MULTILINE):
        for part in re.split(r"^In \[\d+\]: ", block, flags=re.MULTILINE)[1:]:
            first, *lines = part.splitlines(keepends=True)
            more = [line for line in lines if line.startswith("   ...:")]
            code = first + "".join(line[8:] or "\n" for line in more)
            yield code.rstrip("\n"), "".join(lines[len(more) :])


def _without_markers(text: str) -> str:
    """Remove the lines that mark a part of the line above, which depend on Python's version."""
    return re.sub(r"^ *[~^]+\n", "", text, flags=re.MULTILINE)


def test_the_page_about_magics_shows_what_happens(
    shell: InteractiveShell, run: Run, capfd: pytest.CaptureFixture[str]
) -> None:
    options = doctest.ELLIPSIS | doctest.NORMALIZE_WHITESPACE
    for cell, expected in _sessions():
        shell.run_cell(cell, store_history=True)
        shown = _without_markers("".join(reversed(capfd.readouterr())))
        wanted = re.sub(r"^Out\[(\d+:)?\d+\]", r"Out[\g<1>...]", expected, flags=re.MULTILINE)
        wanted = _without_markers(wanted)
        assert doctest.OutputChecker().check_output(wanted, shown, options), (cell, shown)


def test_a_traceback_has_no_lines_of_ipython(
    run: Run, capsys: pytest.CaptureFixture[str]
) -> None:
    with pytest.raises(AlreadyDisplayedError):
        run("%px open('missing.txt')")
    assert capsys.readouterr().err.count("  File ") == 1


def test_names_of_the_engines_are_completed(
    shell: InteractiveShell, run: Run, rc: Client
) -> None:
    run("%px import collections; first_long_name = 1")
    for text, completed in (
        ("%px first_lo", "first_long_name"),
        ("%px collections.Ordered", "OrderedDict"),
        ("%%px\nx = first_lo", "first_long_name"),
        ('dv["first_lo', "first_long_name"),
    ):
        shell.user_ns["dv"] = rc[:]
        with provisionalcompleter():
            found = [each.text for each in shell.Completer.completions(text, len(text))]
        assert [each for each in found if each.endswith(completed)], (text, found)


def test_an_engine_formats_no_traceback_for_the_history_of_ipython(rc: Client) -> None:
    engine = rc[0]
    spy = "get_ipython().InteractiveTB.structured_traceback = lambda *a, **k: calls.append(a)"
    engine.execute(f"calls = []; {spy}", block=True)
    try:
        with pytest.raises(ZeroDivisionError):
            engine.execute("1 / 0", block=True)
        assert engine["len(calls)"] == 0
    finally:
        engine.execute("del get_ipython().InteractiveTB.structured_traceback", block=True)
