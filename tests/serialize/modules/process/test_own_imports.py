"""What happens on engines when they import modules of the user that they find by themselves."""

from __future__ import annotations

import importlib
import sys
from collections.abc import Iterator
from pathlib import Path
from types import ModuleType

import numpy as np
import pytest

from parallelz import Client, Cluster, DirectView

pytestmark = pytest.mark.process

SOURCE = """
import random
import numpy as np

random.seed(0)
np.random.seed(0)

def draw():
    return random.random(), np.random.normal()
"""


@pytest.fixture(scope="module")
def directory(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Return where the engines look for modules, and so does this process."""
    return tmp_path_factory.mktemp("project")


@pytest.fixture(scope="module")
def cluster(directory: Path, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Client]:
    """Return a client of two engines that find the modules in `directory`."""
    code = f"import sys; sys.path.insert(0, {str(directory)!r})"
    profile_dir = tmp_path_factory.mktemp("profile")
    with Cluster(n=2, profile_dir=profile_dir, startup_code=code) as rc:
        rc[:].apply_sync(abs, -1)
        rc.hub_history()
        yield rc


@pytest.fixture
def dv(cluster: Client) -> DirectView:
    return cluster[:]


@pytest.fixture
def seeding(
    directory: Path, monkeypatch: pytest.MonkeyPatch, request: pytest.FixtureRequest
) -> Iterator[ModuleType]:
    """Return a module that seeds the generators when it is imported."""
    name = f"seeding_{abs(hash(request.node.name))}"
    (directory / f"{name}.py").write_text(SOURCE)
    monkeypatch.syspath_prepend(directory)
    yield importlib.import_module(name)
    del sys.modules[name]


def assert_different(drawn: list[tuple[float, float]]) -> None:
    assert len({number for numbers in drawn for number in numbers}) == 4


def test_engines_draw_different_numbers_whatever_a_module_seeds(
    seeding: ModuleType, dv: DirectView
) -> None:
    assert_different(dv.apply_sync(seeding.draw))


def test_the_same_holds_if_a_task_imports_the_module(
    seeding: ModuleType, dv: DirectView
) -> None:
    def draw(name: str) -> tuple[float, float]:
        import importlib

        drawn: tuple[float, float] = importlib.import_module(name).draw()
        return drawn

    assert_different(dv.apply_sync(draw, seeding.__name__))


def test_what_the_user_seeds_stays_seeded(seeding: ModuleType, dv: DirectView) -> None:
    dv.apply_sync(np.random.seed, 1)
    (_, first), (_, second) = dv.apply_sync(seeding.draw)
    assert first == second == np.random.RandomState(1).normal()
    dv.apply_sync(lambda: np.random.set_bit_generator(np.random.MT19937()))


@pytest.mark.posix(reason="it forks")
def test_processes_that_a_task_forks_draw_different_numbers_unless_it_has_seeded_them(
    dv: DirectView,
) -> None:
    def draw(seed: int | None) -> list[float]:
        import multiprocessing

        if seed is not None:
            np.random.seed(seed)
        context = multiprocessing.get_context("fork")
        drawn = context.SimpleQueue()
        processes = [
            context.Process(target=lambda: drawn.put(np.random.normal())) for _ in range(2)
        ]
        for process in processes:
            process.start()
        return [drawn.get() for _ in processes]

    numbers = {number for numbers in dv.apply_sync(draw, None) for number in numbers}
    assert len(numbers) == 4
    assert dv.apply_sync(draw, 1) == [[np.random.RandomState(1).normal()] * 2] * 2


def test_a_module_that_the_client_has_reloaded_is_reloaded(
    directory: Path, monkeypatch: pytest.MonkeyPatch, dv: DirectView
) -> None:
    file = directory / "own_constants.py"
    file.write_text("def gravity(): return 9.81\n")
    monkeypatch.syspath_prepend(directory)
    import own_constants  # type: ignore[import-not-found]

    assert dv.apply_sync(own_constants.gravity) == [9.81] * 2
    file.write_text("def gravity(): return 1.62  # on the moon\n")
    importlib.reload(own_constants)
    assert dv.apply_sync(own_constants.gravity) == [1.62] * 2
    assert dv.apply_sync(lambda: own_constants.gravity()) == [1.62] * 2
    del sys.modules["own_constants"]
