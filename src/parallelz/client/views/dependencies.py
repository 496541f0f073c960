"""The dependencies of balanced tasks."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping

from parallelz.client.tasks import named_tasks
from parallelz.errors import InvalidDependency
from parallelz.ids import TaskId
from parallelz.protocol import messages


class Dependency(set[str]):
    """Tasks to wait for, and which of their outcomes count.

    Parameters
    ----------
    dependencies
        Ids, AsyncResults, or collections of these.
    all
        Whether all of the tasks must end, or only one of them.
    success, failure
        Whether tasks that succeed count, and tasks that fail.
    success_only
        For older programs: True means ``success=True, failure=False``, and False means that
        both are True.

    Raises
    ------
    InvalidDependency
        If `dependencies` contains something that is not a task.
    ValueError
        If neither `success` nor `failure` is True.
    """

    def __init__(
        self,
        dependencies: object = (),
        all: bool = True,  # noqa: FBT001, FBT002 - the order that users know
        success: bool = True,  # noqa: FBT001, FBT002
        failure: bool = False,  # noqa: FBT001, FBT002
        *,
        success_only: bool | None = None,
    ) -> None:
        if success_only is not None:
            success, failure = True, not success_only
        if not (success or failure):
            raise ValueError("a dependency must count success or failure, or both")
        super().__init__(task_ids_of(dependencies))
        self.all = all
        self.success = success
        self.failure = failure

    @property
    def success_only(self) -> bool:
        """Whether only tasks that succeed can meet this dependency, and not those that fail.

        Older programs read this; it equals ``success and not failure``.
        """
        return self.success and not self.failure

    def _like(self, tasks: object) -> Dependency:
        return Dependency(tasks, self.all, self.success, self.failure)

    # Set operations accept everything that names tasks, and keep the rules of this object.

    def add(self, task: object) -> None:
        """Add a task to those that this dependency waits for.

        Unlike ``set.add``, this takes an `AsyncResult` as well as an id, and adds the ids of
        all its tasks.
        """
        super().update(task_ids_of(task))

    def update(self, *others: object) -> None:
        """Add several tasks to those that this dependency waits for, in place.

        Each argument is a task id, an `AsyncResult`, or a collection of these. Anything else
        raises `InvalidDependency`.
        """
        super().update(task_ids_of(others))

    def __contains__(self, task: object) -> bool:
        named = named_tasks(task)
        return bool(named) and all(set.__contains__(self, task_id) for task_id in named or ())

    def copy(self) -> Dependency:
        """Return a new dependency on the same tasks, with the same rules for their outcomes.

        Unlike ``set.copy``, this keeps `all`, `success` and `failure`. You can add tasks to the
        copy without changing the original.
        """
        return self._like(self)

    def __or__(self, other: Iterable[object]) -> Dependency:  # type: ignore[override]
        """Return a dependency on the tasks of both, with the rules of this one.

        Raises
        ------
        ValueError
            If `other` is a `Dependency` with different rules.
        """
        if isinstance(other, Dependency) and self._rules() != other._rules():
            raise ValueError(
                f"{self!r} and {other!r} count tasks differently; make a new Dependency that"
                " says how"
            )
        return self._like([*self, *task_ids_of(other)])

    def union(self, *others: object) -> Dependency:  # type: ignore[override]
        """Return a new dependency that waits for the tasks of this one and of `others`.

        `others` are ids, AsyncResults, or collections of these. The result keeps this one's
        `all`, `success` and `failure`. As with ``|``, a `Dependency` with different rules
        raises ValueError.
        """
        united = self.copy()
        for other in others:
            united = united | (other if isinstance(other, Dependency) else task_ids_of(other))
        return united

    def __and__(self, other: object) -> Dependency:
        return self._like(set(self) & set(task_ids_of(other)))

    def __sub__(self, other: object) -> Dependency:
        return self._like(set(self) - set(task_ids_of(other)))

    def _rules(self) -> tuple[bool, bool, bool]:
        return self.all, self.success, self.failure

    def __repr__(self) -> str:
        return (
            f"Dependency({sorted(self)}, all={self.all}, success={self.success},"
            f" failure={self.failure})"
        )

    def check(self, completed: Collection[str], failed: Collection[str] = ()) -> bool:
        """Return whether this dependency is met, so that a task that waits for it may start.

        `completed` has the ids of the tasks that have succeeded, and `failed` those that have
        failed. An empty dependency is always met.
        """
        if not self:
            return True
        counting = {*(completed if self.success else ()), *(failed if self.failure else ())}
        return self <= counting if self.all else bool(self & counting)

    def unreachable(self, completed: Collection[str], failed: Collection[str] = ()) -> bool:
        """Return whether this dependency can never be met, however its other tasks end.

        For example, all of its tasks must succeed, but one has failed. `completed` has the ids
        of the tasks that have succeeded, and `failed` those that have failed.
        """
        unwanted = {*(() if self.success else completed), *(() if self.failure else failed)}
        return bool(self & unwanted) if self.all else bool(self) and self <= unwanted

    def as_dict(self) -> dict[str, object]:
        """Return the task ids and the rules of this dependency as a plain dictionary.

        Its keys are "dependencies", "all", "success" and "failure". A view's options ``after``
        and ``follow`` accept it in place of the `Dependency`.
        """
        return {
            "dependencies": sorted(self),
            "all": self.all,
            "success": self.success,
            "failure": self.failure,
        }


def task_ids_of(tasks: object) -> list[TaskId]:
    """Return the ids of tasks, given as ids, AsyncResults or collections of these."""
    named = None if type(tasks) is list else named_tasks(tasks)
    if named is not None:
        if not all(named):
            raise InvalidDependency("an empty text is not the id of a task")
        return named
    if type(tasks) is list or (
        isinstance(tasks, Iterable) and not isinstance(tasks, bytes | Mapping)
    ):
        return [task_id for task in tasks for task_id in task_ids_of(task)]
    raise _not_a_task(tasks)


def _not_a_task(given: object) -> InvalidDependency:
    return InvalidDependency(
        f"Invalid dependency: {given!r} is not a task; give the id of a task, an AsyncResult,"
        " a Dependency, or a collection of them"
    )


def depends_on(tasks: object) -> messages.Dependency | None:
    """Convert a view's option `after` or `follow` to the form that the controller gets.

    Return None if `tasks` names no task.
    """
    if tasks is None:
        return None
    # A list needs no slower checks; this runs for each task.
    if type(tasks) is not list and isinstance(tasks, Mapping):
        # It comes from `Dependency.as_dict`.
        if not {"dependencies"} <= tasks.keys() <= Dependency().as_dict().keys():
            raise _not_a_task(tasks)
        tasks = Dependency(**tasks)
    if not isinstance(tasks, Dependency):
        ids = sorted(set(task_ids_of(tasks)))
        return messages.Dependency(ids) if ids else None
    if not tasks:
        return None
    ids = [TaskId(task_id) for task_id in sorted(tasks)]
    return messages.Dependency(ids, tasks.all, tasks.success, tasks.failure)
