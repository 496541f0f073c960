"""What the running items of a map get after an error, Ctrl-C or their time limit."""

import os
import signal
import time
from pathlib import Path

import pytest
from helpers_gate import wait_at

import parallelz
from parallelz.parallel_map import patience

pytestmark = [pytest.mark.process, pytest.mark.forks]


@pytest.fixture(params=["map", "cached", "imap"])
def run(request, tmp_path, back_end):
    function = parallelz.imap if request.param == "imap" else parallelz.map
    options = {"cache": tmp_path / "cache"} if request.param == "cached" else {}
    return lambda f, items: list(
        function(f, items, n=2, chunksize=1, progress=False, **options)
    )


@pytest.fixture
def folder(tmp_path):
    (tmp_path / "files").mkdir()
    return tmp_path / "files"


@pytest.fixture
def ctrl_c():
    """Make SIGINT raise KeyboardInterrupt, even if the tests run in the background."""
    before = signal.signal(signal.SIGINT, signal.default_int_handler)
    yield
    signal.signal(signal.SIGINT, before)


def notes_on_cut_items(error):
    return [each for each in error.__notes__ if "may be incomplete" in each]


def test_the_error_is_that_of_the_earliest_item(run, folder):
    def work(number):
        if number == 0:
            wait_at(folder / "failing")
            time.sleep(0.3)
        (folder / "failing").touch()
        raise LookupError(number)

    with pytest.raises(LookupError) as caught:
        run(work, range(2))
    assert caught.value.args == (0,)
    assert not notes_on_cut_items(caught.value)


def test_a_running_item_finishes_after_an_error(run, folder):
    def work(number):
        if number == 0:
            wait_at(folder / "started")
            (folder / "failing").touch()
            raise LookupError
        (folder / "started").touch()
        wait_at(folder / "failing")
        time.sleep(0.3)
        (folder / "whole").touch()

    with pytest.raises(LookupError) as caught:
        run(work, range(2))
    assert (folder / "whole").exists()
    assert not notes_on_cut_items(caught.value)


def test_the_wait_after_an_error_is_announced_and_limited(run, folder, monkeypatch, capsys):
    monkeypatch.setattr(patience, "PATIENCE_S", 0)
    monkeypatch.setattr(patience, "FINISH_MIN_S", 0.2)

    def work(number):
        if number == 0:
            wait_at(folder / "started")
            raise LookupError("no such star")
        (folder / "started").touch()
        wait_at(folder / "never")

    with pytest.raises(LookupError) as caught:
        run(work, range(2))
    (note,) = notes_on_cut_items(caught.value)
    assert note.startswith("Item 1 did not finish")
    (line,) = (each for each in capsys.readouterr().err.splitlines() if "to finish" in each)
    assert "no such star" in line


@pytest.mark.usefixtures("ctrl_c")
def test_ctrl_c_ends_the_wait_after_an_error(back_end, folder, monkeypatch):
    monkeypatch.setattr(patience, "PATIENCE_S", 0)
    monkeypatch.setattr(patience, "FINISH_MIN_S", 600)
    monkeypatch.setattr(patience, "write_safely", lambda *_: (folder / "announced").touch())
    program = os.getpid()

    def work(number):
        if number == 1:
            raise LookupError
        wait_at(folder / "announced")
        os.kill(program, signal.SIGINT)
        wait_at(folder / "never")

    with pytest.raises(KeyboardInterrupt) as caught:
        parallelz.map(work, range(2), n=2, progress=False)
    assert isinstance(caught.value.__context__, LookupError)


@pytest.mark.linux(reason="only Linux has bare forks")
@pytest.mark.usefixtures("ctrl_c")
def test_only_stored_results_count_as_finished_after_ctrl_c(folder, tmp_path, monkeypatch):
    from parallelz.parallel_map.bare.crew import ForkGroup

    def let_the_item_end(crew, _error):
        (folder / "stopping").touch()
        crew.children[0].reap(waits=True)

    monkeypatch.setattr(ForkGroup, "note_longest", let_the_item_end)
    program = os.getpid()

    def work(number):
        if number == 1:
            os.kill(program, signal.SIGINT)
            wait_at(folder / "stopping")
        return number

    with pytest.raises(KeyboardInterrupt) as caught:
        parallelz.map(work, range(3), n=1, chunksize=1, progress=False, cache=tmp_path / "c")
    assert caught.value.results == {0: 0}


@pytest.mark.alone(reason="a task must react to its interrupt within two seconds")
@pytest.mark.usefixtures("ctrl_c")
def test_a_slow_checkpoint_is_whole_after_ctrl_c(run, folder, capsys):
    program = os.getpid()

    def train(number):
        time.sleep(0.5)  # Ctrl-C between `imap` and its loop would not reach the map
        try:
            os.kill(program, signal.SIGINT)
            wait_at(folder / "never")
        except KeyboardInterrupt:
            time.sleep(2.3)
            (folder / "checkpoint").touch()
        return "half a model"

    with pytest.raises(KeyboardInterrupt) as caught:
        run(train, [0])
    assert (folder / "checkpoint").exists()
    assert not getattr(caught.value, "results", None)
    assert "The interrupted items get 60 s to clean up" in capsys.readouterr().err


def test_max_runtime_fails_an_item_only_if_a_package_has_caught_the_interrupt():
    # A fake of scikit-learn's networks, which has the file name of an installed package.
    fit = "def fit(wait):\n try: wait()\n except KeyboardInterrupt: return 'half a model'"
    file_name = str(Path(pytest.__file__).with_name("fake_network.py"))

    def train(by_package):
        exec(compile(fit, file_name if by_package else __file__, "exec"), names := {})
        return names["fit"](lambda: time.sleep(600))

    own, of_package = parallelz.map(
        train, [False, True], n=2, max_runtime=1, return_exceptions=True, progress=False
    )
    assert own == "half a model"
    assert isinstance(of_package, parallelz.TaskTimeout)
