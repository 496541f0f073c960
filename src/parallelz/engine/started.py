"""Records what an engine has started and finished, where its supervisor can read it.

A killed engine cannot report what it had started, and results that had not left it would be
lost. So the engine shares memory with its supervisor that holds the number of started tasks,
the ids of those whose results the controller may lack, and these results.

When the engine dies, the supervisor forwards the results. Only the task that was running fails
or is retried; tasks that were waiting there run elsewhere.
"""

from __future__ import annotations

import contextlib
import enum
import mmap
import os
import struct
from collections.abc import Callable, Iterator, Sequence

import msgspec

from parallelz.engine.plain_result import PlainResult
from parallelz.engine.result_room import CHUNK_BYTES, CHUNKS_COUNT, ResultRoom
from parallelz.ids import SessionId, TaskId, task_id_of
from parallelz.protocol.envelope import DECODE_ERRORS, Buffer, encode, with_shared
from parallelz.protocol.messages import TaskFinished
from parallelz.protocol.shared import SharedBuffer, SharedRef, view_of
from parallelz.system_calls import new_memory_file

SLOTS_COUNT = 65_536
"""How many of the latest starts are remembered; an engine has at most so many open tasks."""
RESULT_BYTES_MAX = CHUNKS_COUNT * CHUNK_BYTES // 4
"""A larger result is lost with its engine, unless it lies in the host's shared memory."""

_NUMBERS = struct.Struct("=QQ")  # started tasks, and how many of them are settled
_PHASE = struct.Struct("=Q")
_SLOT = struct.Struct("=64sQQ")  # a task's session and number; position of its result (0: none)
_PLACE = struct.Struct("=Q")
_NAME_BYTES = _SLOT.size - _PLACE.size
# Number of the start; sizes of message and references; number of frames.
_HEAD = struct.Struct("=QQQQ")
# Number of the start and IS_PLAIN; size of the data; run; when it started and completed.
_PLAIN_HEAD = struct.Struct("=QQQdd")
_IS_PLAIN = 2**63
_SLOTS_START = _NUMBERS.size + _PHASE.size
_SLOTS_END = _SLOTS_START + SLOTS_COUNT * _SLOT.size
_RESULTS_START = _SLOTS_END + -_SLOTS_END % mmap.PAGESIZE
SPARE_START = _RESULTS_START + CHUNKS_COUNT * CHUNK_BYTES
"""From here on, the file is free for `stack_dump`."""
MAPPED_COUNT = 4
"""How many chunks are mapped into memory. The others are written by system calls, and the
system gets their memory back as soon as they are not needed."""
_MAPPED_BYTES = _RESULTS_START + MAPPED_COUNT * CHUNK_BYTES

_decode = msgspec.msgpack.Decoder(TaskFinished).decode
_decode_refs = msgspec.msgpack.Decoder(list[tuple[int, SharedRef]]).decode

Finished = tuple[TaskFinished, Sequence[Buffer]]


class Phase(enum.IntEnum):
    """The stages in the life of an engine."""

    STARTING = 0
    WORKING = 1
    LEAVING = 2  # it was told to


class StartedTasks:
    """Ids and results in shared memory, written by an engine and read by its supervisor.

    Parameters
    ----------
    fd
        File descriptor of memory that another process has created; this object closes it.
        None: create new, empty memory.

    Attributes
    ----------
    fd
        File descriptor of the memory, for a child process to inherit.
    """

    def __init__(self, fd: int | None = None) -> None:
        if fd is None:
            fd = new_memory_file("parallelz-started")
            # Sparse: uses no memory yet.
            os.ftruncate(fd, SPARE_START)
        self.fd = fd
        self._memory = mmap.mmap(fd, _MAPPED_BYTES)
        self._count: int
        self._settled_count: int
        self._count, self._settled_count = _NUMBERS.unpack_from(self._memory)
        self._begin_to_write()

    def _begin_to_write(self) -> None:
        self._room = ResultRoom()
        self._position = _RESULTS_START
        self._end = self._mapped_end = _RESULTS_START + CHUNK_BYTES

    @property
    def count(self) -> int:
        """How many tasks the engine has ever started."""
        return int(_NUMBERS.unpack_from(self._memory)[0])

    @property
    def phase(self) -> Phase:
        """The current stage of the engine; if a crash has damaged that, it was at work."""
        try:
            return Phase(_PHASE.unpack_from(self._memory, _NUMBERS.size)[0])
        except ValueError:
            return Phase.WORKING

    # -- the engine writes -----------------------------------------------------------------

    def enter(self, phase: Phase) -> None:
        """Record the stage of the engine."""
        _PHASE.pack_into(self._memory, _NUMBERS.size, phase)

    def add(self, session_id: SessionId, number: int) -> int:
        """Record a task before it starts; return the number of the start, for `finish`."""
        count = self._count
        place = _SLOTS_START + count % SLOTS_COUNT * _SLOT.size  # `_slot` would take longer
        _SLOT.pack_into(self._memory, place, session_id.encode(), number, 0)
        self._count = count = count + 1
        _NUMBERS.pack_into(self._memory, 0, count, self._settled_count)
        return count

    def finish_plain(self, number: int, run: int, result: PlainResult) -> None:
        """Record the result of a task without output and buffers; see `finish`."""
        data, memory, place = result.data, self._memory, self._position
        start = place + _PLAIN_HEAD.size
        end = start + len(data)
        if end > self._mapped_end:
            parts = (
                _PLAIN_HEAD.pack(
                    number | _IS_PLAIN, len(data), run, result.started_s, result.completed_s
                ),
                data,
            )
            self._write(number, parts)
            return
        _PLAIN_HEAD.pack_into(
            memory,
            place,
            number | _IS_PLAIN,
            len(data),
            run,
            result.started_s,
            result.completed_s,
        )
        memory[start:end] = data
        self._position = end
        slot = _SLOTS_START + (number - 1) % SLOTS_COUNT * _SLOT.size
        _PLACE.pack_into(memory, slot + _NAME_BYTES, place)

    def finish(self, number: int, finished: TaskFinished, buffers: Sequence[Buffer]) -> None:
        """Record the result of a task. Tasks may finish in another order than they start."""
        message = encode(finished)
        size = _HEAD.size + len(message)
        if buffers or self._position + size > self._mapped_end:
            self._finish_slowly(number, message, buffers)
            return
        place, memory = self._position, self._memory
        self._position += size
        _HEAD.pack_into(memory, place, number, len(message), 0, 0)
        memory[place + _HEAD.size : self._position] = message
        _PLACE.pack_into(memory, _slot(number - 1) + _NAME_BYTES, place)

    def _finish_slowly(self, number: int, message: bytes, buffers: Sequence[Buffer]) -> None:
        """Record a result that has buffers or needs more room."""
        refs = [
            (at, each.ref) for at, each in enumerate(buffers) if isinstance(each, SharedBuffer)
        ]
        frames = [
            view_of(each).cast("B") for each in buffers if not isinstance(each, SharedBuffer)
        ]
        shared = encode(refs) if refs else b""
        parts: list[bytes | memoryview] = [
            _HEAD.pack(number, len(message), len(shared), len(frames)),
            struct.pack(f"={len(frames)}Q", *map(len, frames)),
            message,
            shared,
            *frames,
        ]
        self._write(number, parts)

    def _write(self, number: int, parts: Sequence[bytes | memoryview]) -> None:
        """Record a result where there is room for it, unless it is too large."""
        size = sum(map(len, parts))
        if size > RESULT_BYTES_MAX:
            return
        if self._position + size > self._end:
            self._go_on(size)
        place = self._position
        for part in [b"".join(parts)] if size <= CHUNK_BYTES else parts:
            os.pwrite(self.fd, part, self._position)  # releases the GIL
            self._position += len(part)
        _PLACE.pack_into(self._memory, _slot(number - 1) + _NAME_BYTES, place)

    def _go_on(self, size: int) -> None:
        settled_count = max(self._settled_count, self._count - SLOTS_COUNT)
        for number in self._room.go_on(size, self._count, settled_count):
            _PLACE.pack_into(self._memory, _slot(number - 1) + _NAME_BYTES, 0)
        chunks = self._room.chunks
        self._position = _RESULTS_START + chunks.start * CHUNK_BYTES
        self._end = _RESULTS_START + chunks.stop * CHUNK_BYTES
        self._mapped_end = self._end if chunks.stop <= MAPPED_COUNT else 0

    def settle(self, count: int) -> None:
        """Record that the controller has the results of the first `count` tasks."""
        self._settled_count = count
        _NUMBERS.pack_into(self._memory, 0, self._count, count)
        if count == self._count and self._room.used_count > MAPPED_COUNT:
            self._begin_to_write()
            size = os.fstat(self.fd).st_size
            os.ftruncate(self.fd, _MAPPED_BYTES)  # frees the memory beyond the mapped chunks
            os.ftruncate(self.fd, size)

    # -- its supervisor reads --------------------------------------------------------------

    def open(self) -> list[TaskId]:
        """Return the ids of unsettled tasks, oldest first; at most `SLOTS_COUNT`."""
        return [task_id for _, task_id, _ in self._open_slots()]

    def finished(self, take_shared: Callable[[SharedRef], Buffer]) -> list[Finished]:
        """Return the recorded results of unsettled tasks, oldest first.

        Parameters
        ----------
        take_shared
            Called for each buffer that lies in the host's shared memory.
        """
        results: list[Finished] = []
        for number, task_id, place in self._open_slots():
            # A crashing engine may have written anything anywhere.
            with contextlib.suppress(*DECODE_ERRORS, struct.error, OverflowError):
                result = self._read(number, task_id, place, take_shared) if place else None
                if result is not None and result[0].frame_count == len(result[1]):
                    results.append(result)
        return results

    def _open_slots(self) -> Iterator[tuple[int, TaskId, int]]:
        count, settled_count = _NUMBERS.unpack_from(self._memory)
        for number in range(max(settled_count, count - SLOTS_COUNT) + 1, count + 1):
            name, task, place = _SLOT.unpack_from(self._memory, _slot(number - 1))
            session_id = SessionId(name.rstrip(b"\0").decode(errors="replace"))
            yield number, task_id_of(session_id, task), place

    def _read(
        self,
        number: int,
        task_id: TaskId,
        place: int,
        take_shared: Callable[[SharedRef], Buffer],
    ) -> Finished | None:
        """Return a result; if it is damaged, return None or raise one of several errors."""
        head = os.pread(self.fd, _HEAD.size, place)
        found, message_size, shared_size, frames_count = _HEAD.unpack(head)
        if found == number | _IS_PLAIN:
            return self._read_plain(task_id, place), ()
        if found != number or 8 * frames_count > RESULT_BYTES_MAX:
            return None
        place += _HEAD.size
        frame_sizes = os.pread(self.fd, 8 * frames_count, place)
        place += len(frame_sizes)
        sizes = (message_size, shared_size, *struct.unpack(f"={frames_count}Q", frame_sizes))
        if sum(sizes) > RESULT_BYTES_MAX:
            return None
        parts: list[bytes] = []
        for size in sizes:
            parts.append(os.pread(self.fd, size, place))
            place += size
        message, shared, *frames = parts
        refs = _decode_refs(shared) if shared else ()
        return _decode(message), with_shared(frames, refs, take_shared)

    def _read_plain(self, task_id: TaskId, place: int) -> TaskFinished:
        head = os.pread(self.fd, _PLAIN_HEAD.size, place)
        _, size, run, started_s, completed_s = _PLAIN_HEAD.unpack(head)
        data = os.pread(self.fd, min(size, RESULT_BYTES_MAX), place + len(head))
        return PlainResult(started_s, completed_s, data).message(task_id, run)

    def close(self) -> None:
        """Release the memory."""
        self._memory.close()
        os.close(self.fd)


def _slot(count: int) -> int:
    """Return the position of the slot for the task that starts after `count` others."""
    return _SLOTS_START + count % SLOTS_COUNT * _SLOT.size
