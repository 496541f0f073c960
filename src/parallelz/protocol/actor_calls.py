"""What a call of the kind `ACTOR` asks for.

Its arguments begin with the id of the actor and an operation: the name of a method, a function
that takes the object, or one of the following.
"""

from __future__ import annotations

from typing import NamedTuple

NEXT = "<next>"
"""Return the next value of a stream in a tuple, or an empty tuple at its end."""

CLOSE = "<close>"


class Create(NamedTuple):
    """The operation that creates an actor by calling its factory.

    The id of this task becomes that of the actor.
    """

    name: str
    is_stream: bool
    seed: object  # None: its calls have none
    number: int  # among the calls of its view since the seed was set
