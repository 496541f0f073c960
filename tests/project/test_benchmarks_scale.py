"""The stand-ins for engines still speak the protocol."""

import subprocess
import sys
from pathlib import Path

import pytest

PROGRAM = """
from benchmarks.stand_ins import stand_ins

with stand_ins(20) as cluster:
    cluster.prepare(0.002)
    results = cluster.client.load_balanced_view().map_sync(abs, range(5000))
    print(results.count(None), cluster.prepare(0.002))
"""


@pytest.mark.process
def test_stand_ins_answer_a_map_with_few_messages():
    command, root = [sys.executable, "-c", PROGRAM], Path(__file__).parents[2]
    printed = subprocess.check_output(command, cwd=root, timeout=120)
    result_count, message_count = map(int, printed.split())
    assert result_count == 5000
    assert 40 <= message_count < 2500
