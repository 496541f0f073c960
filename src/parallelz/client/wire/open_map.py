"""A map that is being submitted, slice by slice."""

from __future__ import annotations

import contextlib
from collections import deque
from collections.abc import Iterable, Iterator
from typing import NamedTuple

from parallelz.client.wire.outgoing import arguments
from parallelz.client.wire.outgoing.messages import submit_message, with_inputs
from parallelz.client.wire.outgoing.outbox import Unsent
from parallelz.client.wire.pending.ledger import Ledger
from parallelz.client.wire.pending.submission import Submission
from parallelz.client.wire.registration import HAS_GIL
from parallelz.ids import task_id_of
from parallelz.protocol.envelope import Item
from parallelz.protocol.messages import SubmitMap, TaskOptions
from parallelz.protocol.slices import SLICE_COUNT_MAX, Items, for_message
from parallelz.serialize.functions.definitions import Definition
from parallelz.serialize.payload import Payload


class PreparedTask(NamedTuple):
    """A task that is ready to be numbered and sent."""

    definition: Definition
    payload: Payload
    call: arguments.OpenCall | None  # with the results that are its inputs


Part = Items | PreparedTask
"""The content of one message: the items of a slice, or one task with buffers or inputs."""


class OpenMap:
    """Gives the parts of a map their numbers, and turns them into messages.

    A submission grows while another thread stores its answers. Both change its `pending_count`,
    which needs the GIL. Without it, a submission only grows until its first message has left.

    Attributes
    ----------
    submissions
        A new one begins where another call has taken numbers in between.
    count
        How many tasks it has so far.
    expected_count
        How many it will have, as far as that is known.
    """

    def __init__(self, ledger: Ledger, now_s: float, options: TaskOptions | None) -> None:
        self._ledger = ledger
        self._now_s = now_s
        self._options = options
        self.submissions: list[Submission] = []
        self.count = self.expected_count = 0
        self._growing: Submission | None = None

    @contextlib.contextmanager
    def growing(self, waiting: deque[Unsent]) -> Iterator[deque[Unsent]]:
        """Yield where to put the messages from `add`, so that they end up in `waiting`."""
        held: deque[Unsent] = deque()
        try:
            yield waiting if HAS_GIL else held
        finally:
            if held:
                self._growing = None
                waiting.extend(held)

    def add(self, number: int, definition: Definition, part: Part) -> tuple[Submission, Item]:
        """Expect the tasks of a part, from `number` on. The caller must hold the lock."""
        session_id, now_s, options = self._ledger.session_id, self._now_s, self._options
        last = self._growing
        if last is None or last.first_number + last.count != number:
            last = Submission(session_id, number, now_s, None, options, definition.name)
            self._ledger.expect(last.with_tasks(0))
            last.pending_count = int(HAS_GIL)  # it must not finish while it may grow
            self.submissions.append(last)
            self._growing = last
        count = 1 if isinstance(part, PreparedTask) else len(part)
        self._ledger.awaited.add_to_map(last, count)
        self.count += count
        if isinstance(part, PreparedTask):
            if part.call is not None:
                options = with_inputs(options, part.call)
                last.inputs = last.inputs or {}
                last.inputs[number - last.first_number] = part.call.holds
            task_id = task_id_of(session_id, number)
            return last, submit_message(task_id, definition, now_s, part.payload, options)
        items, frames = for_message(part)
        following_count = max(self.expected_count - self.count, 0)
        message = SubmitMap(
            number,
            definition.digest,
            now_s,
            items,
            options,
            [],
            [],
            len(frames),
            following_count,
        )
        return last, (message, frames)

    def close(self) -> None:
        """Let the submissions finish, because no more tasks will be added."""
        for submission in self.submissions if HAS_GIL else ():
            submission.pending_count -= 1
            if not submission.pending_count:
                submission.definitions = ()
            self._ledger.awaited.end_in_map(submission, 0)


def slices_of(tasks: Iterable[PreparedTask]) -> list[tuple[Definition, Part]]:
    """Combine pickled calls of the same function, without buffers or inputs, into slices."""
    parts: list[tuple[Definition, Part]] = []
    for task in tasks:
        definition, pickled, call = task
        before, items = parts[-1] if parts else (definition, None)
        if pickled.buffers or call is not None:
            parts.append((definition, task))
        elif (
            isinstance(items, list)
            and len(items) < SLICE_COUNT_MAX
            and before.digest == definition.digest
        ):
            items.append(pickled.data)
        else:
            parts.append((definition, [pickled.data]))
    return parts
