"""The notice for loops of maps that spend their time on a large global."""

import numpy as np
import pytest

from parallelz.parallel_map import slow_maps
from parallelz.parallel_map.cluster.globals_notice import GlobalsNotice


@pytest.mark.parametrize(
    ("length", "pickling_s", "map_count", "is_told"),
    [
        (2**20, 0.8, 9, True),
        (2**20, 0.8, 3, True),
        (2**20, 0.8, 2, False),
        (10, 0.8, 9, False),
    ],
)
def test_it_names_the_variable_once(
    monkeypatch, capsys, length, pickling_s, map_count, is_told
):
    monkeypatch.setattr(slow_maps, "_topics", set())
    main = {"__name__": "__main__", "field": np.ones(length), "steps": [1]}
    exec("def work(k): return field[k] * steps[0]", main)
    notice = GlobalsNotice()
    for _ in range(map_count):
        notice.note_map(main["work"], pickling_s, 1.0)
    text = "The maps of work spend 80 % of their time on the large global 'field', because"
    assert capsys.readouterr().err.count(text) == is_told
