"""Functions behind `Client.add_initializer` and ``push(persist=True)``."""

from __future__ import annotations

from collections.abc import Collection, Sequence

import msgspec

from parallelz.client.results.async_result import AsyncResult
from parallelz.client.wire.connection import Connection
from parallelz.client.wire.outgoing.arguments import dump_waiting
from parallelz.client.wire.outgoing.call_pickler import CallPickler
from parallelz.client.wire.outgoing.definitions import Fixed, UserFunction
from parallelz.client.wire.outgoing.initializers import Origin
from parallelz.client.wire.pending.submission import Submission
from parallelz.ids import Digest, EngineId, digest_of
from parallelz.protocol.buffers import view_of
from parallelz.protocol.messages import TaskOptions
from parallelz.serialize.functions.definitions import Definition, named_definition
from parallelz.serialize.payload import PLAIN, Call, Payload
from parallelz.system.warn_user import warn_user


def add_initializer(
    connection: Connection, function: UserFunction, call: Call, *, needs_all: bool = False
) -> int:
    """Call a function on all present and later engines; see `Client.add_initializer`.

    Return the number of its step. With `needs_all`, it is not added if it fails on any engine.
    """
    name = connection.definitions.plain(function).name
    if CallPickler(connection.definitions, function, [call]).shares(call):
        warn_user(
            f"the arguments of the initializer {name} share objects with the data that it uses,"
            " but engines get separate copies. Pass both as arguments, or both as globals"
        )
    number, trial = add_step(connection, function, call, list(connection.ledger.engines))
    if trial is not None:
        try:
            AsyncResult(connection, trial, is_single=False).get_or_cancel()
        except BaseException as error:
            ok_ids = [each.engine_id for each in trial.answers if each and each.status == "ok"]
            if needs_all:
                connection.initializers.remove(number)
            elif ok_ids:
                error.add_note(
                    f"The initializer succeeded on the engines {ok_ids}. An engine on which it"
                    " failed runs no tasks of this client until you clear that engine."
                )
            else:
                connection.initializers.remove(number)
                error.add_note("The initializer was not added, because it succeeded nowhere.")
            raise
    connection.engine_names.note_call(function, call, is_persistent=True)
    return number


def state_of_step(definition: Definition, call: Payload) -> Digest:
    """Return a digest that changes with the function of a step or its arguments."""
    return digest_of([definition.digest, call.data, *map(view_of, call.buffers)])


def add_step(
    connection: Connection,
    function: UserFunction | Definition,
    call: Call,
    engine_ids: Sequence[EngineId],
    options: TaskOptions | None = None,
    *,
    names: Collection[str] | None = None,
    skipped: Collection[int] = (),
) -> tuple[int, Submission | None]:
    """Make a call on these engines now, and on others before their first task.

    Return the number of the step and its tasks, which are None if there are no engines. See
    `Initializers.add` for `names` and `skipped`.
    """
    connection.check_open()
    definition, pickled = connection.definitions.plain(function), dump_waiting(call)
    connection.generators.check(definition.name, [call], len(engine_ids), function)
    steps = connection.initializers
    origin = None
    if not isinstance(function, Definition):  # otherwise it is a built-in task, such as push
        origin = Origin(function, call, state_of_step(definition, pickled))
    number = steps.add(
        definition, pickled, connection.keep, names=names, skipped=skipped, origin=origin
    )
    if not engine_ids:
        return number, None
    # The task itself does nothing: the step runs when its function is unpickled.
    nothing = named_definition("types", "NoneType")
    try:
        named = msgspec.structs.replace(nothing, name=definition.name)
        trial = Fixed(steps.wrap(named, is_trial=True))
        submission = connection.submit_direct(trial, (PLAIN, (), {}), engine_ids, options)
    except BaseException:
        steps.remove(number)
        raise
    steps.watch(number, submission)
    return number, submission
