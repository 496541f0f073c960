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
    """The request that an engine create an actor, an object that stays there for calls.

    It is passed among the arguments of a task, which calls the actor's factory. The id of this
    task becomes that of the actor. `is_stream` says that the client reads the actor's values
    one by one, as from an iterator. `seed` and `number` select the random numbers of its calls.
    """

    name: str
    is_stream: bool
    seed: object  # None: its calls have none
    number: int  # among the calls of its view since the seed was set
