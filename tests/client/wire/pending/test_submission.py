"""What other threads may see while the I/O thread stores the answers of a map."""

from parallelz.client.wire.pending.submission import Answer, Submission
from parallelz.ids import SessionId, TaskId
from parallelz.protocol.messages import TaskEnded


def test_aborted_tasks_have_their_answers_before_a_display_learns_of_them():
    submission = Submission(SessionId("me"), 0, 0.0).with_tasks(3)
    seen = []

    class Watched(list):
        def __iadd__(self, indices):
            seen.extend(submission.answers[index] for index in indices)
            return super().__iadd__(indices)

    submission.unsliced = Watched()
    answer = Answer.of(TaskEnded(TaskId("me-1"), "aborted", None), (), 0.0)
    submission.take_aborted(range(1, 3), answer)
    assert seen == [answer, answer]
    assert submission.notable_indices(0) == [1, 2]
