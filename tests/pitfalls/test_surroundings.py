"""A program is told once if its engines keep an earlier directory or environment."""

from __future__ import annotations

import contextlib
import importlib
import os
import sys
import warnings

import pytest

from parallelz.client.wire.outgoing.definitions import Definitions
from parallelz.pitfalls.linter import LOOKS_PER_S, Linter
from parallelz.serialize.setups.engine_names import EngineNames


@pytest.fixture
def names():
    return EngineNames()


@pytest.fixture
def call(names):
    """Return a function that submits another one, and returns the warnings."""
    definitions = Definitions(lambda buffers: buffers, linter=Linter(names))

    def call(function=abs):
        with warnings.catch_warnings(record=True, action="always") as told:
            definitions.of(function)
        return [str(each.message) for each in told]

    return call


def test_a_new_directory_is_reported_once(call, tmp_path):
    with contextlib.chdir(tmp_path):
        pass
    assert call() == []
    with contextlib.chdir(tmp_path):
        (text,) = call()
    assert f"to {tmp_path}, but the engines keep theirs, so the function abs may" in text
    assert call() == []


def test_a_variable_is_reported_without_its_value(call, monkeypatch):
    monkeypatch.setenv("SCENARIO", "secret")
    (text,) = call(lambda: os.environ["SCENARIO"])
    assert "the environment variable SCENARIO" in text
    assert "secret" not in text
    monkeypatch.setenv("SCENARIO", "other")
    assert call() == []


def test_a_part_of_a_longer_name_does_not_name_a_variable(call, monkeypatch):
    monkeypatch.setenv("SCENARIO_FILE"[:-1], "dry.toml")
    assert call(lambda: os.environ.get("SCENARIO_FILE")) == []


@pytest.mark.parametrize("is_posix", [True, False])
def test_the_case_of_a_name_counts_except_on_windows(call, monkeypatch, is_posix):
    monkeypatch.setattr("parallelz.pitfalls.surroundings.IS_POSIX", is_posix)
    name = "wet_season"
    monkeypatch.setenv(name.upper(), "1")
    assert len(call(lambda: os.environ.get(name))) == (0 if is_posix else 1)


def test_the_warning_of_one_variable_does_not_hide_that_of_another(call, monkeypatch):
    monkeypatch.setenv("RUN_LABEL", "first")
    assert len(call()) == 1
    monkeypatch.setenv("RUN_LABEL", "second")
    monkeypatch.setenv("SCENARIO", "dry")
    (text,) = call(lambda: os.environ["SCENARIO"])
    assert "the environment variable SCENARIO, but" in text


def test_a_variable_counts_in_a_module_that_only_tasks_import(call, monkeypatch, tmp_path):
    name = "star_scale".upper()
    (tmp_path / "scaling.py").write_text(f"import os; SCALE = os.environ['{name}']")
    (tmp_path / "stages.py").write_text("def scale():\n    import scaling")
    monkeypatch.syspath_prepend(tmp_path)
    try:
        stages = importlib.import_module("stages")
        monkeypatch.setenv(name, "10")
        (text,) = call(stages.scale)
    finally:
        del sys.modules["stages"]
    assert f"the environment variable {name}" in text


def test_a_task_that_stores_a_variable_does_not_count_as_setting_it(call, monkeypatch):
    def label(row):
        row["scenario"] = os.environ["SCENARIO"]

    monkeypatch.setenv("SCENARIO", "dry")
    (text,) = call(label)
    assert "the environment variable SCENARIO" in text


def test_variables_of_libraries_are_not_reported(call, monkeypatch, tmp_path):
    name = "of_an_import".upper()
    monkeypatch.delenv(name, raising=False)
    (tmp_path / "setting.py").write_text(f"import os; os.environ['{name}'] = '1'")
    monkeypatch.syspath_prepend(tmp_path)
    try:
        importlib.import_module("setting")
        monkeypatch.setenv("of_a_call".upper(), "1")
        assert call() == call() == []
    finally:
        del sys.modules["setting"], os.environ[name]


@pytest.mark.parametrize("is_program_first", [True, False])
def test_engines_that_follow_need_no_warning(call, monkeypatch, tmp_path, is_program_first):
    def set_up():
        os.environ["SCENARIO"] = "high"

    def change():
        monkeypatch.chdir(tmp_path)
        monkeypatch.setenv("SCENARIO", "high")

    if is_program_first:
        change()
    assert call(os.chdir) == call(set_up) == []
    change()
    assert call() == []
    monkeypatch.chdir(tmp_path.parent)
    assert len(call()) == 1


def test_a_cell_may_move_the_engines(call, names, monkeypatch, tmp_path):
    monkeypatch.chdir(tmp_path)
    names.note_cell("import os; os.chdir(folder)")
    assert call() == []


def test_engines_may_follow_after_a_burst_of_calls(call, monkeypatch, tmp_path):
    for folder in (tmp_path, tmp_path.parent):
        monkeypatch.chdir(folder)
        assert call(os.chdir) == []
        assert not any(call() for _ in range(2 * LOOKS_PER_S))
    assert call(len) == []
