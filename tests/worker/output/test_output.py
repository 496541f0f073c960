"""What a task prints comes back with it, up to a limit; what nobody runs goes to the log."""

from __future__ import annotations

import io
import threading

import msgspec
import pytest

from parallelz.engine.tasks.workqueue import QueuedTask
from parallelz.ids import SessionId
from parallelz.protocol.outputs import STREAM_LENGTH_MAX
from parallelz.serialize.execute_reply import ExecuteReply
from parallelz.worker.output.capture import DISPLAYS_BYTES_MAX, TaskOutput
from parallelz.worker.output.task_stream import TaskStream


@pytest.fixture
def output() -> TaskOutput:
    return TaskOutput()


TASK = QueuedTask(SessionId("client"), [1], 1, None, b"")


def test_silent_task_has_no_outputs(output: TaskOutput) -> None:
    output.begin(TASK)
    assert output.end() is None


def test_streams_are_kept_apart_and_for_one_task_only(output: TaskOutput) -> None:
    output.begin(TASK)
    print("out", file=output.stdout)
    print("err", file=output.stderr)
    outputs = output.end()
    assert (outputs.stdout, outputs.stderr) == ("out\n", "err\n")
    output.begin(TASK)
    assert output.end() is None


def test_text_between_tasks_goes_to_the_log() -> None:
    log = io.StringIO()
    stream = TaskStream(log, threading.RLock(), lambda: None)
    stream.write("to the log")
    assert log.getvalue() == "to the log"
    assert not stream.is_used


def test_flood_of_text_is_cut_in_the_middle_and_says_so(output: TaskOutput) -> None:
    output.begin(TASK)
    output.stdout.write("first\n")
    for _ in range(300):
        output.stdout.write("x" * 10_000 + "\n")
    output.stdout.write("last\n")
    text = output.end().stdout
    assert text.startswith("first\n")
    assert text.endswith("last\n")
    assert " characters ..." in text
    assert len(text) < STREAM_LENGTH_MAX + 100_000


def test_what_was_taken_live_is_complete_and_stays_in_the_result(output: TaskOutput) -> None:
    output.begin(TASK)
    taken = []
    for number in range(3000):
        print("line", number, file=output.stdout)
        if number % 1000 == 500:
            live = output.take_live()
            taken.append(live.stdout)
            assert live.lengths == (len("".join(taken)), 0)
    text = output.end().stdout
    assert text == "".join(f"line {number}\n" for number in range(3000))
    assert text.startswith("".join(taken))
    assert taken[-1].endswith("line 2500\n")


def test_displays_come_in_order(output: TaskOutput) -> None:
    output.begin(TASK)
    for number in range(3):
        output.add_display({"data": {"text/plain": str(number)}, "metadata": {}})
    displays = msgspec.msgpack.decode(output.end().displays)
    assert [d["data"]["text/plain"] for d in displays] == ["0", "1", "2"]


def test_only_text_can_be_written(output: TaskOutput) -> None:
    with pytest.raises(TypeError, match="must be str"):
        output.stdout.write(b"bytes")


def test_one_large_text_is_cut_as_many_small_ones_are(output: TaskOutput) -> None:
    output.begin(TASK)
    output.stdout.write("first" + "x" * (3 * STREAM_LENGTH_MAX) + "last")
    text = output.end().stdout
    assert text.startswith("first")
    assert text.endswith("last")
    cut_length = 2 * STREAM_LENGTH_MAX + len("firstlast")
    assert f"... {cut_length} characters ..." in text


def test_bytes_can_be_written_too(output: TaskOutput) -> None:
    output.begin(TASK)
    output.stdout.buffer.write("ü".encode())
    assert output.end().stdout == "ü"


def test_text_that_utf_8_cannot_hold_is_escaped(output: TaskOutput) -> None:
    output.begin(TASK)
    output.stdout.write("file \udcff")
    assert output.end().stdout == "file \\udcff"


def test_display_that_cannot_be_sent_is_replaced_by_a_word_on_it(output: TaskOutput) -> None:
    output.begin(TASK)
    output.add_display({"data": {}, "metadata": {"large": 2**70}})
    (display,) = msgspec.msgpack.decode(output.end().displays)
    assert "cannot be sent" in display["data"]["text/plain"]
    output.begin(TASK)
    assert output.end() is None


def test_of_a_progress_bar_only_the_last_state_is_kept(output: TaskOutput) -> None:
    output.begin(TASK)
    print("begin", file=output.stderr)
    for percent in range(100):
        output.stderr.write(f"\r{percent}%")
        if percent == 50:
            live = output.take_live()
            assert (live.stderr, live.changing, live.lengths) == (
                "begin\n",
                ("", "50%"),
                (0, 6),
            )
    print("\nend", file=output.stderr)
    assert [output.take_live().stderr for _ in range(2)] == ["", "99%\nend\n"]
    assert output.take_live() is None
    assert output.end().shown == ("", "begin\n99%\nend\n")


@pytest.mark.parametrize("text", ["a,b\r\nc,d\r\n", "MSH|1\rPID|2\r", "ab\bc \n", "\r1\x1b[A2"])
def test_the_text_is_kept_as_it_was_written(output: TaskOutput, text: str) -> None:
    output.begin(TASK)
    for character in text:
        output.stdout.write(character)
        output.take_live()
    assert output.end().stdout == text


def test_too_much_overwritten_text_is_cut_with_a_mark(output: TaskOutput) -> None:
    output.begin(TASK)
    for _ in range(2 * STREAM_LENGTH_MAX // 1000):
        output.stdout.write("\r" + "x" * 999)
    outputs = output.end()
    assert " characters ..." in outputs.stdout
    assert outputs.shown == ("x" * 999, "")


def test_displays_beyond_their_size_limit_become_notes(output: TaskOutput) -> None:
    def display(size: int) -> dict[str, object]:
        return {"data": {"text/plain": "x" * size}, "metadata": {}}

    output.begin(TASK)
    large = DISPLAYS_BYTES_MAX * 2 // 3
    output.add_display(display(large), "frame")
    output.change_display(display(large + 1), "frame")  # takes the room of the old one
    output.add_display(display(large))
    output.add_display(display(1))
    output.execute_result = display(2 * large) | {"execution_count": 3}
    outputs = output.end()
    texts = [each["data"]["text/plain"] for each in msgspec.msgpack.decode(outputs.displays)]
    assert (len(texts[0]), texts[2]) == (large + 1, "x")
    assert "32 MiB in total" in texts[1]
    assert "left out" in ExecuteReply(outputs).text
    assert ExecuteReply(outputs).execution_count == 3

    output.begin(TASK)
    output.add_display(display(large))
    assert len(output.end().displays) > large


def test_a_display_can_take_the_place_of_others(output: TaskOutput) -> None:
    def item(text: str) -> dict[str, object]:
        return {"data": {"text/plain": text}, "metadata": {}}

    def new() -> tuple[int, list[str]]:
        live = output.take_live()
        displays = msgspec.msgpack.decode(live.displays)
        return live.displays_start, [each["data"]["text/plain"] for each in displays]

    output.begin(TASK)
    output.add_display(item("table"))
    output.add_display(item("plot 1"), "plot")
    assert new() == (0, ["table", "plot 1"])
    output.change_display(item("plot 2"), "plot")
    output.change_display(item("nothing"), "unknown")
    assert new() == (1, ["plot 2"])
    output.clear_displays(wait=True)
    assert output.take_live() is None
    output.add_display(item("end"))
    assert new() == (0, ["end"])
    assert len(msgspec.msgpack.decode(output.end().displays)) == 1
