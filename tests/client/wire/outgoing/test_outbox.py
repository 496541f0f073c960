from __future__ import annotations

from collections import deque

from hypothesis import given
from hypothesis import strategies as st

from parallelz.client.wire.outgoing.outbox import (
    ALIKE_COUNT,
    MERGED_COUNT_MAX,
    URGENT,
    SmallTask,
    Unsent,
    as_message,
    pop_all,
    pop_merged,
)
from parallelz.client.wire.pending.submission import Submission
from parallelz.ids import Digest, SessionId, TaskId
from parallelz.protocol.buffers import Gone, SharedBuffer, SharedRef
from parallelz.protocol.envelope import Item
from parallelz.protocol.messages import (
    AskHistory,
    DefineFunction,
    Message,
    ProvideValue,
    SubmitMap,
    SubmitTask,
    TaskOptions,
)
from parallelz.protocol.slices import sizes_of

F, G = Digest(b"f"), Digest(b"g")
OPTIONS = TaskOptions(label="fit")


def task(
    number: int, digest: Digest = F, options: TaskOptions | None = None, data: bytes = b"x"
) -> SmallTask:
    submission = Submission(SessionId("c"), number, number / 4, None, options, "f")
    return SmallTask(submission, digest, data)


def large(number: int) -> Item:
    return (SubmitTask(TaskId(f"c-{number}"), F, 0.0, b"", 1), [b"frame"])


def sent(*waiting: Unsent) -> list[Message]:
    return [message for message, _ in pop_merged(deque(waiting))]


def test_tasks_that_wait_together_leave_as_a_map_and_keep_their_times() -> None:
    assert sent(task(7, data=b"a"), task(8, data=b"b")) == [
        SubmitMap(7, F, 1.75, [b"a", b"b"], None, [1.75, 2.0])
    ]


def test_one_task_alone_stays_what_it_is() -> None:
    waiting = deque([task(7)])
    single = (SubmitTask(TaskId("c-7"), F, 1.75, b"x"), ())
    assert list(pop_merged(waiting)) == [as_message(task(7))] == [single]
    assert not waiting


def test_calls_of_different_functions_are_not_put_together() -> None:
    define = (DefineFunction(G, "g", b"", 0), ())
    kinds = [
        type(message)
        for message in sent(
            *(task(0), task(1), define, task(2, G)),
            *(task(3, G, OPTIONS), task(4, G, OPTIONS), large(5), task(6), task(8)),
        )
    ]
    maps = [
        SubmitMap,
        DefineFunction,
        SubmitMap,
        SubmitTask,
        SubmitTask,
        SubmitTask,
    ]
    assert kinds == maps


def test_tasks_with_different_options_leave_together_unless_many_are_alike() -> None:
    mixed = [None, OPTIONS, TaskOptions(label="b"), None]
    alike = [OPTIONS] * (2 * ALIKE_COUNT)
    messages = sent(*(task(n, options=each) for n, each in enumerate([*alike, *mixed, *alike])))
    found = [(m.options, m.each_options) for m in messages if isinstance(m, SubmitMap)]
    assert found == [
        (OPTIONS, []),
        (None, [*mixed, *alike[:ALIKE_COUNT]]),
        (OPTIONS, []),
    ]


def test_no_map_is_so_long_that_engines_wait_for_it() -> None:
    lengths = [
        len(message.items) for message in sent(*map(task, range(2 * MERGED_COUNT_MAX + 50)))
    ]
    assert lengths == [MERGED_COUNT_MAX, MERGED_COUNT_MAX, 50]


@given(st.lists(st.tuples(st.sampled_from([F, G]), st.sampled_from([None, OPTIONS]))))
def test_every_task_leaves_once_in_order(
    kinds: list[tuple[Digest, TaskOptions | None]],
) -> None:
    said = []
    for message in sent(*(task(number, *kind) for number, kind in enumerate(kinds))):
        if isinstance(message, SubmitTask):
            said.append((message.task_id, message.digest, message.options))
        else:
            assert isinstance(message, SubmitMap)
            numbers = range(message.first_number, message.first_number + len(message.items))
            said += [
                (TaskId(f"c-{number}"), message.digest, message.options_of(index))
                for index, number in enumerate(numbers)
            ]
    assert said == [(f"c-{number}", *kind) for number, kind in enumerate(kinds)]


def test_what_waits_on_when_it_is_full_leaves_later_in_order() -> None:
    everything = [task(0), task(1), large(2), task(3), task(4), large(5), task(6)]
    waiting = deque(everything)
    rounds = []
    while waiting:
        rounds.append([message for message, _ in pop_merged(waiting, lambda: True)])
    assert rounds == [
        [*sent(task(0), task(1)), large(2)[0]],
        [*sent(task(3), task(4)), large(5)[0]],
        sent(task(6)),
    ]


def test_questions_and_values_pass_what_waits_for_room() -> None:
    question = (AskHistory(1, "history", b""), ())
    value = (ProvideValue(TaskId("c-1"), data=b"x"), [b"large"])
    define = (DefineFunction(G, "g", b""), ())
    first, last = task(2), task(3, G)
    waiting = deque([first, question, define, value, last])
    assert pop_all(waiting, URGENT) == [question, value]
    assert [*waiting] == [first, define, last]


def test_calls_that_follow_each_other_in_shared_memory_become_one_range() -> None:
    holders = Gone("one"), Gone("other")
    places = [(0, 100, 10), (0, 110, 20), (0, 140, 5), (1, 145, 5)]
    shared = [SharedBuffer(SharedRef("c", n, 1, *span), holders[n]) for n, *span in places]
    waiting = deque(task(n, data=data) for n, data in enumerate([b"x", *shared, b"y"]))
    sent = [*pop_merged(waiting)]
    spans = [[(each.ref.offset, each.nbytes) for each in frames] for _, frames in sent]
    assert spans == [[], [(100, 30)], [(140, 5)], [(145, 5)], []]
    assert (sizes_of(sent[1][0].items), sent[1][0].times_s) == ([10, 20], [0.25, 0.5])
