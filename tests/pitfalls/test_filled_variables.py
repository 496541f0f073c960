"""Which filled variables get a refusal in a notebook, whose next cell is unknown."""

import sys

import pytest

from parallelz.pitfalls.filled_variables import check_lost


@pytest.mark.parametrize(
    ("body", "rest", "is_refused"),
    [("pass", "", True), ("print(k)", "", False), ("print(k)", "len({})", True)],
)
def test_a_function_that_prints_needs_a_reader(monkeypatch, body, rest, is_refused):
    rows = "rows_of_this_cell"  # other tests count as the user's modules, and may read `rows`
    cell = f"{rows} = []\ndef f(k):\n    {rows}.append(k)\n    {body}\n{rest.format(rows)}"
    monkeypatch.setattr(sys.modules["__main__"], "_ih", [cell], raising=False)
    variables = {"__name__": "__main__"}
    exec(cell, variables)
    monkeypatch.setattr(sys.modules["__main__"], rows, variables[rows], raising=False)
    assert [
        name for name, _ in check_lost(variables["f"], {rows}, runs_exit_handlers=False)
    ] == [rows] * is_refused
