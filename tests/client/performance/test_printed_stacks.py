"""How the result of `Client.stacks` groups the engines."""

from parallelz.client.performance.stacks import EngineStacks, StacksNow
from parallelz.ids import EngineId
from parallelz.protocol.answers import EngineLoad, Stacks


def without_task(number, state):
    load = EngineLoad(EngineId(number), "node", "h", 9, state, "", "", 1.0, 0, 0, 5)
    return EngineStacks(load, Stacks([], []))


def test_engines_share_a_line_only_if_their_state_is_the_same():
    states = ["idle", "draining", "idle"]
    text = str(StacksNow(without_task(*each) for each in enumerate(states)))
    assert text.splitlines() == [
        "engines 0, 2 are idle",
        "engine 1 (node, pid 9) is being drained",
    ]
