"""`kill_workers` acts as that of Python's executor."""

import pytest
from helpers_projects import output_of


@pytest.mark.process
@pytest.mark.slow
@pytest.mark.posix(reason="it handles SIGTERM")
def test_no_handler_runs_and_queued_futures_are_cancelled(tmp_path):
    script = """
        import os, signal, time, parallelz
        def stuck():
            signal.signal(signal.SIGTERM, lambda *_: open("handled", "w").close())
            open("began", "w").close()
            time.sleep(100)
        executor = parallelz.ProcessPoolExecutor(1)
        running, *queued = [executor.submit(stuck) for _ in range(4)]
        while not os.path.exists("began"):
            time.sleep(0.01)
        executor.kill_workers()
        executor.kill_workers()
        print(os.path.exists("handled"), bool(running.exception()))
        print(all(each.cancelled() for each in queued))
    """
    assert output_of(tmp_path, script).split() == ["False", "True", "True"]
