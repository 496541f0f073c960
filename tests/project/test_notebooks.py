"""The notebooks among the examples: they run, and are stored with their results."""

from __future__ import annotations

from pathlib import Path

import pytest
from helpers_examples import EXAMPLES, TIMEOUT_S
from helpers_variants import extended

SMALL = {
    "parameter_sweep": "SIZE, SWEEPS, REPEATS = 16, 40, 2",
    "large_image": "SIZE, TILE, CELLS = 600, 200, 100",
    "turing_patterns": "SIZE, STEPS = 40, 40",
}
"""Parameters with which each notebook takes a moment."""

STORED_BYTES_MAX = 150_000


def read(path: Path):
    import nbformat  # takes seconds with JupyterLab, so only the process that needs it does

    notebook = nbformat.read(path, 4)
    nbformat.validate(notebook)
    return notebook


def code_cells(notebook):
    return [cell for cell in notebook.cells if cell.cell_type == "code"]


@pytest.mark.process
@pytest.mark.parametrize(
    "name", ["turing_patterns", *extended("parameter_sweep", "large_image")]
)
def test_the_notebook_runs_from_top_to_bottom(
    name: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    from nbclient import NotebookClient

    monkeypatch.setenv("IPYTHONDIR", str(tmp_path))
    monkeypatch.delenv("MPLBACKEND", raising=False)  # figures are to appear in the notebook
    notebook = read(EXAMPLES / f"{name}.ipynb")
    (parameters,) = (
        cell for cell in notebook.cells if "parameters" in cell.metadata.get("tags", [])
    )
    parameters.source += f"\n{SMALL[name]}"
    resources = {"metadata": {"path": str(tmp_path)}}
    NotebookClient(notebook, timeout=TIMEOUT_S, resources=resources).execute()
    assert "image/png" in code_cells(notebook)[-1].outputs[-1].data


@pytest.mark.slow
@pytest.mark.parametrize("path", sorted(EXAMPLES.glob("*.ipynb")), ids=lambda path: path.stem)
def test_a_stored_notebook_shows_its_results(path: Path) -> None:
    assert path.stem in SMALL
    assert path.stat().st_size < STORED_BYTES_MAX
    cells = code_cells(read(path))
    assert [cell.execution_count for cell in cells] == list(range(1, len(cells) + 1))
    assert {out.output_type for cell in cells for out in cell.outputs}.isdisjoint({"error"})
    assert "image/png" in cells[-1].outputs[-1].data
