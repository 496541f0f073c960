"""The bar of a map without work, which is written without tqdm, looks like those of tqdm."""

import io
import sys
from types import SimpleNamespace

import pytest

from parallelz.display import progress


class Terminal(io.TextIOWrapper):
    def isatty(self):
        return True


@pytest.mark.parametrize(
    "label", ["", "fit", "fit: ", "{x} 50%", "größe", "\x1b[1mfit", "f" * 70]
)
@pytest.mark.parametrize("kind", [io.TextIOWrapper, Terminal])
@pytest.mark.parametrize("encoding", ["utf-8", "ascii"])
def test_it_has_the_text_of_tqdm(label, kind, encoding, monkeypatch):
    monkeypatch.setattr(sys, "stderr", kind(io.BytesIO(), encoding))
    monkeypatch.setattr(progress, "time", SimpleNamespace(monotonic=lambda: 0.0))
    monkeypatch.setattr(progress, "last_closed_s", [-1.0])
    bar = progress.Bar(1200, "task", label, done=1200)

    def texts():
        found = []
        for bar.left_s in (None, 0.0):
            found += map(bar._text, (progress.FORMAT, progress.FIGURES_FORMAT))
        return found

    ours = texts()
    monkeypatch.setattr(bar, "_text_without_work", lambda *_: "")
    assert ours == texts()
