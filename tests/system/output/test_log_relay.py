"""Records reach the program's handlers once. This process plays both engine and program."""

import logging
import logging.handlers
import queue

import pytest

from parallelz.system.output import log_relay


@pytest.fixture
def relayed(monkeypatch):
    """Return a function that runs a task on the engine, and returns its records."""
    monkeypatch.setattr(logging, "basicConfig", logging.basicConfig)

    def run(task):
        records = []
        with monkeypatch.context() as engine:
            engine.setattr(logging.root, "handlers", [])
            engine.setattr(log_relay, "sinks", [records.append])
            log_relay.relay({})
            try:
                task()
            finally:
                for handler in logging.root.handlers:
                    handler.close()
        return records

    return run


def test_a_file_that_the_task_has_opened_gets_each_record_once(relayed, tmp_path, caplog):
    path = tmp_path / "run.log"

    def task():
        logging.basicConfig(filename=path, format="task %(message)s")
        logging.getLogger("fit").warning("step %d", 1)

    records = relayed(task)
    same = logging.FileHandler(path)
    logging.root.addHandler(same)
    try:
        log_relay.handle(records)
    finally:
        logging.root.removeHandler(same)
        same.close()
    assert (path.read_text(), caplog.messages) == ("task step 1\n", ["step 1"])


def test_a_task_with_a_queue_handler_relays_its_own_records(relayed):
    own = queue.Queue()

    def task():
        logging.root.addHandler(logging.handlers.QueueHandler(own))
        logging.getLogger("fit").warning("step")

    assert (relayed(task), own.qsize()) == ([], 1)


def test_an_error_in_a_filter_is_only_printed(relayed, monkeypatch, capsys):
    records = relayed(lambda: logging.getLogger("fit").warning("step"))
    monkeypatch.setattr(logging.getLogger("fit"), "filters", [lambda _: 1 / 0])
    log_relay.handle(records)
    assert "ZeroDivisionError" in capsys.readouterr().err


def test_a_record_that_the_task_has_printed_is_not_printed_again(relayed, capsys, caplog):
    def task():
        logging.root.addHandler(logging.StreamHandler())
        logging.getLogger("fit").warning("step")

    records = relayed(task)
    logging.root.addHandler(console := logging.StreamHandler())
    try:
        log_relay.handle(records)
    finally:
        logging.root.removeHandler(console)
    assert (capsys.readouterr().err, caplog.messages) == ("step\n", ["step"])
