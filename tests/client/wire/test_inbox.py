"""A controller that knows nothing of a client is told enough to go on."""

from __future__ import annotations

import threading
from collections import deque
from types import SimpleNamespace

from parallelz.client.wire.inbox import Inbox
from parallelz.client.wire.outgoing.definitions import Definitions
from parallelz.client.wire.pending.ledger import Ledger
from parallelz.client.wire.pending.submission import Submission
from parallelz.client.wire.receipts import Receipts
from parallelz.ids import SessionId
from parallelz.protocol.envelope import Sender
from parallelz.protocol.messages import ConfirmTasks, DefineFunction, ResumeTasks, SubmitMap

ME = SessionId("me")


def test_functions_come_before_what_is_awaited_and_is_sent_again():
    definitions, ledger = Definitions(lambda buffers: buffers), Ledger(ME)
    for number, function in ((1, max), (3, len)):
        definition = definitions.of(function)
        assert definitions.needed(definition)
        submission = Submission(ME, number, 0.0).with_tasks(2)
        submission.definitions = definitions.kept[definition.digest]
        ledger.expect(submission)
    inbox = Inbox(ledger, definitions, threading.Lock())
    sent = Sender()
    sent.put(SubmitMap(3, definition.digest, 0.0, [b"", b""]))
    sent.take(0)
    inbox.kept_messages = sent.kept_messages
    asked = []
    inbox.pump = SimpleNamespace(waiting=deque())
    inbox.receipts = Receipts(lambda: 5, asked.append)
    assert not inbox.receipts.covers_all()
    first, second = inbox.introduce_bulk(7)
    assert isinstance(first[0], DefineFunction)
    assert first[0].digest == definition.digest
    assert second[0] == ResumeTasks([(1, 4)], 7)
    assert (
        asked == [ConfirmTasks(5, is_leaving=True)] * 2
    )  # the answer of the last controller may be lost


def test_functions_of_finished_tasks_that_are_sent_again_come_too():
    definitions, ledger = Definitions(lambda buffers: buffers), Ledger(ME)
    definition = definitions.of(max)
    assert definitions.needed(definition)
    inbox = Inbox(ledger, definitions, threading.Lock())
    sent = Sender()
    sent.put(SubmitMap(3, definition.digest, 0.0, [b"", b""]))
    sent.take(0)
    inbox.kept_messages = sent.kept_messages
    inbox.pump = SimpleNamespace(waiting=deque())
    inbox.receipts = Receipts(int, [].append)
    for _ in range(2):  # the next controller may be killed before it has recorded them
        first, second = inbox.introduce_bulk(1)
        assert first[0].digest == definition.digest
        assert second[0] == ResumeTasks([], 1)
        definitions.needed(definitions.of(len))
