"""`DetachedResult`: what an `AsyncResult` becomes when it is pickled."""

from __future__ import annotations

from dataclasses import dataclass, fields
from typing import Literal, NoReturn

from parallelz.safe_strings import counted

Shape = Literal["single", "list", "map", "joined"]


@dataclass(frozen=True, slots=True, repr=False)
class DetachedResult:
    """The tasks of an `AsyncResult` that was pickled, and how to combine their results.

    It does not belong to a client. Any client of the cluster, or of a later cluster with the
    same database, turns it into a result again: ``rc.get_result(detached)``.
    """

    msg_ids: tuple[str, ...]
    name: str
    shape: Shape
    chunk_lengths: tuple[int, ...] | None = None  # of a map: items per task; None: one each
    is_ordered: bool = True  # of a map
    returns_exceptions: bool = False  # of a map
    dist: str = "b"  # of parts that are joined

    def __repr__(self) -> str:
        return f"<DetachedResult({self.name}): {counted(len(self.msg_ids), 'task')}>"

    def parts(self) -> tuple[object, ...]:
        """Return the values of this object's fields, in the order that the constructor takes.

        An `AsyncResult` puts them into its pickle, so that it is unpickled as a
        `DetachedResult`.
        """
        return tuple(getattr(self, field.name) for field in fields(self))

    def get(self, timeout: float | None = None) -> NoReturn:
        """Raise RuntimeError with advice, because an unpickled result has no client to ask.

        Pass this object to a client instead: ``rc.get_result(detached).get()``.
        """
        raise RuntimeError(
            f"the result of {self.name} comes from a pickle and has no client: pass it to a"
            " client of its cluster, with rc.get_result(result).get(). If a function uses it as"
            " a variable or in a partial, make it an argument of the call, which becomes its"
            " value"
        )

    result = __iter__ = __len__ = get  # none of them can return a value

    def __bool__(self) -> bool:
        """Return True, so that ``if result:`` works.

        Python would otherwise call `__len__`, which raises RuntimeError for a result without a
        client.
        """
        return True
