"""The program reads the files of a bare fork correctly, wherever the writes have stopped."""

import contextlib
import os

import pytest
from hypothesis import given
from hypothesis import strategies as st

from parallelz.parallel_map.bare.output import WorkerStream
from parallelz.parallel_map.bare.records import ITEM, RecordReader, RecordWriter, Staging
from parallelz.system.memory.memory_files import appender_of, new_memory_file
from parallelz.system.output.pipes import new_pipe_memory

pytestmark = pytest.mark.linux(reason="only Linux has bare forks")


@contextlib.contextmanager
def memory_file():
    file = appender_of(new_memory_file("test"))
    try:
        yield file
    finally:
        os.close(file)


@given(st.lists(st.tuples(st.booleans(), st.integers(1, 30_000))), st.integers(1, 100_000))
def test_records_arrive_once_however_the_file_grows(results, step):
    staging, found = Staging(), []
    with memory_file() as whole, memory_file() as growing:
        writer = RecordWriter(whole, staging, -1)
        for task, (has_frames, length) in enumerate(results):
            if has_frames:
                writer.write_frames(task, b"", [[b"x"] * (length // 10), [b"y" * length]])
            else:
                writer.write_item(task, b"y" * length)
        reader, size = RecordReader(growing, staging), os.fstat(whole).st_size
        for start in range(0, size + 1, max(step, size // 50)):
            os.write(growing, os.pread(whole, max(step, size // 50), start))
            found += reader.read(has_ended=False)
        found += reader.read(has_ended=True)
    lengths = [
        (task, len(body if records.kind == ITEM else records.frames[1]))
        for records in found
        for task, body in zip(records.tasks, records.bodies, strict=True)
    ]
    assert sorted(lengths) == [(task, length) for task, (_, length) in enumerate(results)]


@given(st.integers(1, 60))
def test_output_is_split_by_task_wherever_a_read_ends(step):
    written = "één\ntwo\x1e\x1f7\x1e\0three\n\x1e\x1f12\x1e\0four".encode()
    stream, texts = WorkerStream("stdout", new_pipe_memory()), []
    with contextlib.closing(stream.pipe):
        for start in range(0, len(written), step):
            os.write(stream.pipe.writer.fd, written[start : start + step])
            texts += stream.read(0, is_last=False)
        assert stream.unfinished_lines == ["four"]
        texts += stream.read(0, is_last=True)
    assert (
        "".join(text + "|" * bool(task) for task, _, text in texts) == "één\ntwo|three\n|four"
    )
