"""Finds out whether the controller has all submissions, so that the client may end."""

from __future__ import annotations

from collections.abc import Callable

from parallelz.protocol.messages import ConfirmTasks, Message


class Receipts:
    """Tracks which tasks the controller has confirmed, so that they survive the client's exit.

    It asks the controller only when that matters.

    Parameters
    ----------
    submitted_count
        Returns the number of the next task.
    put
        Sends a message after all earlier submissions.

    Attributes
    ----------
    is_outlived
        Whether the cluster keeps running when this client exits.
    """

    def __init__(
        self, submitted_count: Callable[[], int], put: Callable[[Message], object]
    ) -> None:
        self.is_outlived = True
        self._submitted_count = submitted_count
        self._put = put
        self._asked_end = 0
        self._confirmed_end = 0
        self._is_leaving = False

    def covers(self, number_end: int) -> bool:
        """Return whether the controller has confirmed all tasks numbered below `number_end`.

        If not, ask it to, without waiting. A finished task is confirmed when the history has
        it, because other clients find its result there.
        """
        if number_end <= self._confirmed_end:
            return True
        if number_end > self._asked_end:
            self._asked_end = number_end
            self._put(ConfirmTasks(number_end, self._is_leaving))
        return False

    def covers_all(self) -> bool:
        """Return whether the client may exit, because all its tasks are confirmed.

        If not, ask the controller to confirm them. If the cluster keeps running, the controller
        must first store the large arguments that it otherwise leaves with the client.
        """
        if self.is_outlived and not self._is_leaving:
            self._is_leaving = True
            self._asked_end = self._confirmed_end = 0
        return self.covers(self._submitted_count())

    def confirm(self, number_end: int, *, is_leaving: bool = False) -> None:
        """Record that the controller has confirmed all tasks numbered below `number_end`.

        `is_leaving` says that the confirmation answers the request of a client that is about to
        exit.
        """
        if is_leaving == self._is_leaving:  # otherwise it answers an earlier request
            self._confirmed_end = max(self._confirmed_end, number_end)

    def ask_again(self) -> None:
        """Ask a restarted controller to confirm the tasks, if the old one never answered."""
        if self._asked_end > self._confirmed_end:
            self._put(ConfirmTasks(self._asked_end, self._is_leaving))
