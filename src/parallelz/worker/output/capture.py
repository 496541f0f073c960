"""Captures what tasks print, display and publish, and returns it with their results.

While a long task is running, another thread can take its recent output
(`TaskOutput.take_live`). All of the output stays here for the result.
"""

from __future__ import annotations

import contextlib
import logging
import sys
import threading
from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import partial
from typing import Any, Protocol

import msgspec

from parallelz.ids import TaskId
from parallelz.protocol.buffers import view_of
from parallelz.protocol.messages import LiveOutput
from parallelz.protocol.outputs import Outputs, Published
from parallelz.safe_strings import sendable_text, text_of
from parallelz.serialize import payload
from parallelz.system.output import log_relay
from parallelz.system.output.last_words import quote
from parallelz.system.output.streams import unbuffer_c_stdout
from parallelz.system.output.warn_user import warners
from parallelz.worker import lifecycle
from parallelz.worker.output.cell_output import CellOutput
from parallelz.worker.output.descriptors import CapturedDescriptor
from parallelz.worker.output.task_stream import TaskStream

PEEK_LENGTH_MAX = 50_000  # characters of a stream, which the dashboard asks for every second
DISPLAYS_COUNT_MAX = 1000
DISPLAYS_BYTES_MAX = 32 * 1024 * 1024  # per task; the value of a cell may be as large again
RECORDS_COUNT_MAX = 100_000  # per task
PUBLISHED_BYTES_MAX = 1024 * 1024  # per task


def _encode_shown(item: dict[str, object], room: int = DISPLAYS_BYTES_MAX) -> bytes:
    """Encode a displayed object as msgpack, or a note if that fails or exceeds `room` bytes."""
    try:
        encoded = msgspec.msgpack.encode(item, enc_hook=repr)
    except BaseException as error:  # noqa: BLE001 - the user's __repr__ may raise SystemExit
        return _encode_note(f"<a display that cannot be sent: {text_of(error)}>", item)
    if len(encoded) <= room:
        return encoded
    return _encode_note(
        f"<a display of {len(encoded):,} bytes was left out: a task may display"
        f" {DISPLAYS_BYTES_MAX >> 20} MiB in total. Return large data, or save it to a file>",
        item,
    )


def _encode_note(text: str, item: Mapping[str, object]) -> bytes:
    """Return a plain-text display with this `text`, encoded as msgpack for the client."""
    note: dict[str, object] = {"data": {"text/plain": sendable_text(text)}, "metadata": {}}
    if "execution_count" in item:
        note["execution_count"] = item["execution_count"]
    return msgspec.msgpack.encode(note)


class RunningTask(Protocol):
    """What the capture of output must know about a task: its id and its attempt."""

    @property
    def task_id(self) -> TaskId:
        """The id of the running task, which labels the output that is sent while it runs."""

    @property
    def run(self) -> int:
        """The number of this attempt at the task, which changes when the task is retried."""


class TaskOutput:
    """Collects what the running task prints, displays, logs and publishes, for its client.

    There is one object per process. The thread that runs a task calls `begin` before it and
    `end` after it, which returns the output to send with the result. Other threads may write at
    any time.

    Attributes
    ----------
    on_news
        Called from any thread when there is new output after a `take_live`.
    is_touched
        Set whenever `is_used` may have become true; it is faster to check. Callers reset it.
    """

    def __init__(self) -> None:
        self._lock = threading.RLock()
        self.stdout = TaskStream(sys.stdout, self._lock, self._note_news)
        self.stderr = TaskStream(sys.stderr, self._lock, self._note_news)
        self.on_news: Callable[[], object] = lambda: None
        self.is_touched = False
        self.keeps_streams = False  # see `EngineOptions`
        self._diverted: CellOutput | None = None
        self._begin()

    def _begin(self) -> None:
        self._forget_displays()
        self.execute_result: dict[str, object] | None = None
        self._task: RunningTask | None = None
        self._has_news = False
        self._displays_cut = 0
        self._published: list[Published] = []
        self._published_bytes = 0
        self._published_shown = self._records_shown = 0
        self._facts: dict[str, Any] = {}

    def _forget_displays(self) -> None:
        self.displays: list[bytes] = []  # each as msgpack
        self._displays_bytes = 0
        self._displays_shown = 0  # by `take_live`
        self._display_places: dict[str, int] = {}  # of displays that may change, by their id
        self._is_to_clear = False  # before the next display

    @contextlib.contextmanager
    def suspended(self) -> Iterator[None]:
        """Save the output of a waiting task while the block runs other tasks on its engine."""
        parts: list[TaskOutput | TaskStream] = [self, self.stdout, self.stderr]
        with self._lock:
            self.read_descriptors()
            states = [vars(part).copy() for part in parts]
            for part in parts:
                part._begin()
        try:
            yield
        finally:
            with self._lock:
                for part, state in zip(parts, states, strict=True):
                    vars(part).update(state)

    def install(self) -> None:
        """Replace `sys.stdout` and `sys.stderr`, unless they are those of the program.

        A fork of the program keeps the program's logging, and its streams if they work there.
        """
        log_relay.sinks[:] = [] if lifecycle.program else [self.add_record]
        warners[:] = [lambda text: self.add_facts(warning=text)]
        program = lifecycle.program
        if not (program.has_own_streams if program else self.keeps_streams):
            sys.stdout, sys.stderr = self.stdout, self.stderr

    @contextlib.contextmanager
    def capturing(self, files: Sequence[int], *, copies_prints: bool = False) -> Iterator[None]:
        """Redirect the descriptors 1 and 2 to these two `files` during the block.

        What C libraries and subprocesses write then becomes part of a task's output. With
        `copies_prints`, the files also get what Python code prints, so that it survives a
        crash. Without files, do nothing.
        """
        if not files:
            yield
            return
        unbuffer_c_stdout()
        streams = self.stdout, self.stderr
        descriptors = CapturedDescriptor(1, files[0]), CapturedDescriptor(2, files[1])
        for stream, descriptor in zip(streams, descriptors, strict=True):
            stream.descriptor, stream.write_idle = descriptor, descriptor.log.write
            stream.copies_prints = copies_prints
        for handler in logging.getLogger("parallelz.engine").handlers:
            if isinstance(handler, logging.StreamHandler) and handler.stream is sys.__stderr__:
                handler.setStream(descriptors[1].log)
        try:
            yield
        finally:
            for descriptor in descriptors:
                descriptor.restore()
            self.read_descriptors(is_last=True)

    def read_descriptors(self, *, is_last: bool = False) -> bool:
        """Add what subprocesses and C code have written to the running task's output.

        Return whether there was any.

        Parameters
        ----------
        is_last
            Whether later text belongs to another task.
        """
        has_read = False
        with self._lock:
            for stream in (self.stdout, self.stderr):
                has_read |= stream.read_descriptor()
                if is_last and stream.descriptor is not None:
                    stream.descriptor.separate()
        return has_read

    def last_lines(self) -> str:
        """Return the running task's last lines on stdout and stderr; "" if there are none."""
        self.read_descriptors()
        return quote([self.stdout.text(), self.stderr.text()])

    def printed_by(self, task_id: TaskId) -> tuple[str, str] | None:
        """Return the end of a task's stdout and stderr so far; None unless it is running."""
        with self._lock:
            task = self._task
            if task is None or task.task_id != task_id:
                return None
            return _end_of(self.stdout.text()), _end_of(self.stderr.text())

    def add_record(self, record: log_relay.Record) -> None:
        """Add a log record to the running task's output, which goes to the client."""
        with self._lock:
            records = self._facts.get("records", [])
            if self._task is None or len(records) >= RECORDS_COUNT_MAX:
                self.stderr.write(f"{record['msg']}\n")
            else:
                records.append(record)
                self.add_facts(records=records)
                self._note_news()

    def add_facts(self, **facts: object) -> None:
        """Set fields of the running task's `Outputs`, as in ``add_facts(warning=text)``."""
        self._facts.update(facts)
        self.is_touched = True

    @contextlib.contextmanager
    def diverted(self, shown: CellOutput) -> Iterator[None]:
        """Send the block's output to `shown`, except that of tasks that run in the block."""
        before = self.stdout.write_idle, self.stderr.write_idle, self._diverted
        self.stdout.write_idle = partial(shown.write, "stdout")
        self.stderr.write_idle = partial(shown.write, "stderr")
        self._diverted = shown
        try:
            yield
        finally:
            self.stdout.write_idle, self.stderr.write_idle, self._diverted = before

    def disown(self) -> None:
        """Write to the real streams instead of capturing, in a process forked by a task."""
        # A thread that does not exist in this process may have held the lock.
        self._lock = threading.RLock()
        for stream in (self.stdout, self.stderr):
            stream.disown(self._lock)
        self._diverted = self._task = None

    def begin(self, task: RunningTask) -> None:
        """Start to collect what is printed and displayed as the output of this task."""
        self._task = task
        self.stdout.is_catching = self.stderr.is_catching = True

    def _note_news(self) -> None:
        self.is_touched = True
        if not self._has_news and self._task is not None:
            self._has_news = True
            self.on_news()

    def add_display(self, item: dict[str, object], display_id: str = "") -> None:
        """Add an object that the task has displayed, such as a figure, to its output.

        After `DISPLAYS_COUNT_MAX` objects, further ones are only counted. A note replaces one
        that does not fit into `DISPLAYS_BYTES_MAX`.

        Parameters
        ----------
        item
            The object's representations by MIME type, and their metadata.
        display_id
            A name by which `change_display` can update it later.
        """
        with self._lock:
            if self._task is None and self._diverted is not None:
                self._diverted.add("display_data", {**item, "transient": {}})
                return
            if self._is_to_clear:
                self._forget_displays()
            if len(self.displays) < DISPLAYS_COUNT_MAX:
                if display_id:
                    self._display_places[display_id] = len(self.displays)
                self.displays.append(b"")
                self._put_display(item, len(self.displays) - 1)
                self._note_news()
            else:
                self._displays_cut += 1

    def change_display(self, item: dict[str, object], display_id: str) -> None:
        """Replace the object that the task has displayed as `display_id` with `item`.

        This implements IPython's `update_display`, which redraws a plot or progress bar in
        place. An unknown id is ignored.
        """
        with self._lock:
            place = self._display_places.get(display_id)
            if place is not None:
                self._put_display(item, place)
                self._displays_shown = min(self._displays_shown, place)
                self._note_news()

    def _put_display(self, item: dict[str, object], place: int) -> None:
        others_bytes = self._displays_bytes - len(self.displays[place])
        self.displays[place] = _encode_shown(item, DISPLAYS_BYTES_MAX - others_bytes)
        self._displays_bytes = others_bytes + len(self.displays[place])

    @property
    def task_id(self) -> TaskId | None:
        """The id of the running task, whose output is being captured; None between tasks."""
        task = self._task
        return None if task is None else task.task_id

    def clear_displays(self, *, wait: bool) -> None:
        """Remove the objects that the task has displayed, for IPython's `clear_output`.

        With `wait`, they stay until the next object is displayed, so that an animation does not
        flicker. Printed text is kept.
        """
        with self._lock:
            if self._task is None and self._diverted is not None:
                self._diverted.add("clear_output", {"wait": wait})
            elif wait:
                self._is_to_clear = True
            else:
                self._forget_displays()
                self._note_news()

    def publish(self, data: Mapping[str, object]) -> None:
        """Pickle these values for the client, which sees them in ``ar.data`` during the task.

        Raise ValueError if the task has published more than 1 MiB in total.
        """
        data_part, buffers = payload.dump(dict(data))
        published = Published(data_part, [bytes(view_of(buffer)) for buffer in buffers])
        size = len(data_part) + sum(map(len, published.frames))
        with self._lock:
            if self._task is None:
                return
            if self._published_bytes + size > PUBLISHED_BYTES_MAX:
                raise ValueError(
                    f"a task can publish at most {PUBLISHED_BYTES_MAX // 1024} kB in total;"
                    " return larger data as its result"
                )
            self._published_bytes += size
            self._published.append(published)
            self._note_news()

    def take_live(self) -> LiveOutput | None:
        """Return the output since the last call, or None if there is none."""
        with self._lock:
            task = self._task  # it may end meanwhile
            if task is None or not self._has_news:
                return None
            self._has_news = False
            displays_start = self._displays_shown
            displays = self.displays[displays_start:]
            data = self._published[self._published_shown :]
            self._displays_shown = len(self.displays)
            self._published_shown = len(self._published)
            records = self._facts.get("records", [])[self._records_shown :]
            self._records_shown += len(records)
            stdout, stderr = self.stdout, self.stderr
            live = LiveOutput(
                task.task_id,
                task.run,
                stdout.take_live(),
                stderr.take_live(),
                (stdout.live_end, stderr.live_end),
                _encode_displays(displays),
                data,
                changing=(stdout.changing.text, stderr.changing.text),
                displays_start=displays_start,
                records=records,
            )
            if stdout.changing.has_more or stderr.changing.has_more:
                self._note_news()
            return live

    @property
    def is_used(self) -> bool:
        """Whether the task has printed, displayed, logged or published anything."""
        return bool(
            self.stdout.is_used
            or self.stderr.is_used
            or self.displays
            or self.execute_result
            or self._published
            or self._facts
        )

    def pause(self) -> None:
        """Stop capturing output after a task, but keep what was captured for `end`."""
        # Without the lock, which would take as long as a short task.
        self.stdout.is_catching = self.stderr.is_catching = False
        self._task = None
        self._has_news = False

    def end(self) -> Outputs | None:
        """Stop capturing, and return the task's output to send with its result."""
        self.pause()
        if not self.is_used:
            return None
        stdout, stderr = self.stdout, self.stderr
        with self._lock:
            if self._displays_cut:
                text = f"... {self._displays_cut} more displays ..."
                self.displays.append(_encode_note(text, {}))
            displays, result = self.displays, self.execute_result
            published, facts = self._published, self._facts
            self._begin()
            out, out_shown, out_cut = stdout.take()
            err, err_shown, err_cut = stderr.take()
        has_changed = (out, err) != (out_shown, err_shown)
        return Outputs(
            out,
            err,
            _encode_displays(displays),
            _encode_shown(result) if result else b"",
            published,
            (out_cut, err_cut),
            (out_shown, err_shown) if has_changed else None,
            **facts,
        )


def _end_of(text: str) -> str:
    end = text[-PEEK_LENGTH_MAX:]
    return text if end == text else "...\n" + end.split("\n", 1)[-1]


def _encode_displays(displays: list[bytes]) -> bytes:
    return msgspec.msgpack.encode(list(map(msgspec.Raw, displays))) if displays else b""


output = TaskOutput()
"""The output of this process."""


def publish_data(data: Mapping[str, object]) -> None:
    """Send data to the client while the task is running; it appears there in ``ar.data``.

    Outside a task it sends nothing, so you can try your function in your own program first.

    Parameters
    ----------
    data
        Values by name. A later value replaces an earlier one with the same name.

    Raises
    ------
    SerializationError
        If a value cannot be pickled.
    ValueError
        If the task has published more than 1 MiB in total.
    """
    output.publish(data)
