"""Which globals a map resets, because tasks may have assigned them."""

import weakref

from parallelz.client.wire.outgoing.assigned_globals import AssignedGlobals
from parallelz.client.wire.outgoing.definitions import Definitions
from parallelz.options.map_mode import LOOP_MODE


def test_a_global_is_reset_once_the_program_has_rebound_it():
    record, script = AssignedGlobals(lambda _: False), {"model": "unloaded"}
    record.to_reset({"model"}, script)
    record.begin_map()
    assert record.to_reset(set(), script) == set()
    assert record.to_reset(set(), {"model": None}) == {"model"}
    assert record.to_reset(set(), script) == {"model"}


def test_the_program_can_free_the_value_that_it_had():
    class Model:
        pass

    record, script = AssignedGlobals(lambda _: False), {"model": Model()}
    model = weakref.ref(script["model"])
    record.to_reset({"model"}, script)
    script["model"] = None
    assert model() is None
    record.begin_map()
    assert record.to_reset(set(), script) == {"model"}


def test_only_the_first_map_resets_a_global_that_the_program_lacks():
    record = AssignedGlobals(lambda _: False)
    assert [record.to_reset({"model"}, {}) for _ in range(2)] == [{"model"}] * 2
    record.begin_map()
    assert record.to_reset({"model"}, {}) == set()


def test_a_loop_of_maps_sends_its_function_once_after_each_sweep():
    definitions = Definitions(list)

    def digest_of(function):
        definitions.reset_written()
        return definitions.of(function, LOOP_MODE).digest

    script = {"__name__": "__main__", "digest_of": digest_of}
    source = """
rate = 1
def sweep(value):
    global rate
    rate = value
def model(years):
    return rate * years
digest_of(sweep)
rate = 2
digests = [digest_of(model), digest_of(model)]
rate = 3
digest_of(sweep)
rate = 2
digests.append(digest_of(model))
"""
    exec(source, script)
    first, repeated, after_sweep = script["digests"]
    assert first == repeated != after_sweep
