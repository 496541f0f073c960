"""From an engine's stream to a client's reader, no line is repeated or silently lost."""

import re

import pytest

from parallelz.client.results.output.reader import LATE_MARK, OutputReader
from parallelz.client.wire.pending.submission import Answer, Submission
from parallelz.engine.tasks.workqueue import QueuedTask
from parallelz.protocol.messages import AttemptFailed, LiveOutput
from parallelz.protocol.outputs import STREAM_LENGTH_MAX, Outputs, cut_mark
from parallelz.worker.output.capture import TaskOutput

ROWS_MAX = STREAM_LENGTH_MAX // 1024


def tables(*counts):
    return [
        "".join(f"{part} {row}".ljust(1023) + "\n" for row in range(count))
        for part, count in enumerate(counts)
    ]


def shown(texts, *, dropped=(), unread=()):
    """Return what a reader gets if an update follows each text."""
    output, submission = TaskOutput(), Submission("client", 1, 0.0)
    reader, read = OutputReader((submission, 0)), ""
    output.begin(QueuedTask("client", [1], 1, None, b""))
    for number, text in enumerate(texts):
        output.stdout.write(text)
        update = output.take_live()
        if number not in dropped:
            submission.show(0, update)
        if number not in unread:
            read += reader.read().texts[0]
    submission.take(0, Answer("ok", 0, 0.0, 0.0, b"", 0.0, outputs=output.end()))
    read += reader.read().texts[0]
    assert reader.read().texts == ("", "")
    return read


@pytest.mark.parametrize(
    ("counts", "unread"),
    [((200, 200, 200), ()), ((ROWS_MAX,) * 4, (1,)), ((ROWS_MAX + 300,), ())],
)
def test_long_tables_arrive_whole(counts, unread):
    texts = tables(*counts)
    assert shown(texts, unread=unread).splitlines() == "".join(texts).splitlines()


def test_a_dropped_update_comes_with_the_result():
    assert shown(["a\n", "b\n", "c\n"], dropped=[1]) == f"a\n{cut_mark(2)}c\n{LATE_MARK}b\n"


def test_escapes_shift_nothing():
    assert shown(["a\udcff\n", "b\n"]) == "a\\udcff\nb\n"


@pytest.mark.parametrize("options", [{}, {"dropped": [1, 2]}, {"unread": [1]}])
def test_a_flood_counts_what_is_missing(options):
    texts = tables(1, 2 * ROWS_MAX, ROWS_MAX)
    before, count, after = re.split(r"\n... (\d+) characters ...\n", shown(texts, **options))
    whole = "".join(texts)
    assert len(before) >= STREAM_LENGTH_MAX // 2
    assert whole.startswith(before)
    assert whole[len(before) + int(count) :].splitlines() == after.splitlines()


def live(run, text):
    return LiveOutput("client-1", run, text, lengths=(len(text), 0), engine_id=run)


FAILED = AttemptFailed("client-1", 1, 1, Outputs("try\nfail\n"))


@pytest.mark.parametrize("is_read_at_once", [False, True])
@pytest.mark.parametrize(
    "messages",
    [
        [FAILED],
        [live(1, "try\n"), FAILED],
        [FAILED, live(1, "try\n"), live(2, "again\n")],
        [live(1, "try\n"), live(2, "again\n"), FAILED],  # they come on different links
        [live(1, "try\nfail\n")],  # its engine has died
        [live(1, "try\nfail\n"), live(2, "again\n")],
    ],
)
def test_each_line_of_each_attempt_is_read_once(messages, is_read_at_once):
    submission = Submission("client", 1, 0.0)
    reader, read = OutputReader((submission, 0)), ""
    for message in messages:
        submission.show(0, message)
        read += reader.read().texts[0] if is_read_at_once else ""
    outputs = Outputs("again\ndone\n")
    submission.take(0, Answer("ok", 2, 0.0, 0.0, b"", 0.0, outputs=outputs, retries=1))
    read += reader.read().texts[0]
    assert sorted(read.split()) == ["again", "done", "fail", "try"]
    assert reader.read().texts == ("", "")
