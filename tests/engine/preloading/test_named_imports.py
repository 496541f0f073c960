"""A preloaded module never takes the engine's command line for the program's."""

import sys

import pytest

from parallelz.engine.preloading.named_imports import import_named


@pytest.fixture
def preload(tmp_path, monkeypatch):
    def imported(source):
        (tmp_path / "preloaded_model.py").write_text(source, "utf-8")
        monkeypatch.syspath_prepend(tmp_path)
        import_named("preloaded_model")
        return sys.modules["preloaded_model"]

    yield imported
    sys.modules.pop("preloaded_model", None)


@pytest.mark.parametrize(
    "use", ["[1:]", ".copy()", ".count('-v')", ".index('--size')", ".pop()", " + []"]
)
def test_reading_it_during_the_import_is_refused(preload, use):
    with pytest.raises(ImportError, match=r"preloaded_model\.py reads sys\.argv"):
        preload(f"import sys; options = sys.argv{use}")


def test_a_module_that_keeps_it_sees_the_programs_later(preload, monkeypatch):
    model = preload("from sys import argv\ndef size(): return argv[-1]")
    for size in ("7", "8"):
        monkeypatch.setattr(sys, "argv", ["main.py", size])
        assert model.size() == size
