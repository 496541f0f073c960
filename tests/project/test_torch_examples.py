"""The example and the page about machine learning do what they say, on the CPU."""

from __future__ import annotations

import ast
import os
import re
import subprocess
import sys

import pytest
from helpers_examples import EXAMPLES, command, rows_of

pytestmark = [pytest.mark.slow, pytest.mark.process]

TIMEOUT_S = 300


def run(words, folder):
    variables = os.environ | {"IPYTHONDIR": str(folder), "CUDA_VISIBLE_DEVICES": ""}
    ended = subprocess.run(
        words, cwd=folder, env=variables, capture_output=True, text=True, timeout=TIMEOUT_S
    )
    assert ended.returncode == 0, ended.stderr
    assert "Warning" not in ended.stderr
    return ended


def test_training_sweep_with_torch_trains_only_the_new_networks(tmp_path):
    pytest.importorskip("torch")
    ended = run(command("training_sweep", "--steps", 20), tmp_path)
    assert "Found 4 of 6 results" in ended.stderr
    assert len(rows_of(ended.stdout, "rate")) == 6


def test_the_sweep_of_the_manual_with_torch_learns_and_is_cached(tmp_path):
    pytest.importorskip("torch")
    page = (EXAMPLES.parent / "docs" / "machine_learning.md").read_text("utf-8")
    [script] = re.findall(r"```python\n(# study.py.*?)```", page, re.DOTALL)
    (tmp_path / "study.py").write_text(script)
    first, second = (run([sys.executable, "study.py"], tmp_path) for _ in range(2))
    assert ast.literal_eval(first.stdout)["loss"] < 0.02
    assert second.stdout == first.stdout
    assert re.search(r"Found (all )?6 ", second.stderr), second.stderr
