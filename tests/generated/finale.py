"""Write a program's last map, whose items draw random numbers, fill a variable, or fail.

It must give the loop's results, variable or error. Only a map whose items really share
something may be refused instead, and a warning is no excuse for a difference.
"""

from __future__ import annotations

from generated.theme import Dice
from generated.vocabulary import OPTIONS

GENERATORS = ["random.Random", "np.random.default_rng", "np.random.RandomState"]
ITEMS = "range(COUNT)"

# Each has a definition, and the arguments of the map. GENERATOR(k) makes one from a seed.
SHARED_DRAWS = [
    ("rng = GENERATOR(1)\ndef last(k): return k + rng.random()", f"last, {ITEMS}"),
    ("rng = GENERATOR(1)\ndef last(k): return k > 0 and rng.random()", f"last, {ITEMS}"),
    ("dice = Box(GENERATOR(1), 0)\ndef last(k): return dice.a.random()", f"last, {ITEMS}"),
    ("draw = hold(GENERATOR(1))\ndef last(k): return draw().random()", f"last, {ITEMS}"),
    (
        "def last(rng, k): return rng.random()",
        f"functools.partial(last, GENERATOR(1)), {ITEMS}",
    ),
    ("def last(rng): return rng.random()", "last, [GENERATOR(1)] * COUNT"),
]
OWN_DRAWS = [
    ("def last(k): return GENERATOR(k).random()", f"last, {ITEMS}"),
    ("def last(rng): return rng.random()", f"last, [GENERATOR(k) for k in {ITEMS}]"),
    ("def last(rng): return rng.random()", f"last, [GENERATOR(1) for k in {ITEMS}]"),
    ("rng = GENERATOR(1)\ndef last(k): return k < 0 and rng.random()", f"last, {ITEMS}"),
    ("rng = GENERATOR(1)\ndef last(k): return k == 1 and rng.random()", f"last, {ITEMS}"),
]
FILLS = [
    "kept = []\ndef last(k): kept.append(k)",
    "kept = {}\ndef last(k): kept[k] = k",
    "kept = np.zeros(COUNT)\ndef last(k): kept[k] = k + 1",
    "kept = 0\ndef last(k):\n    global kept\n    kept += k + 1",
    "kept = []\ndef last(k):\n    if k == 1: kept.append(k)",
]
FAILURES = """def last(k):
    time.sleep({delays}[k])
    if k in {failing}: raise LookupError(k)
    return k"""


def finale(seed: int, routes: list[str]) -> list[str]:
    """Return the steps of that map, which takes one of the program's routes if it can."""
    dice = Dice(f"finale {seed}")
    kind, count = dice.choice(["shared", "own", "fill", "failure"]), dice.randint(3, 6)
    left_out = {"view"} if kind == "failure" else {"view", "threads"}
    route = dice.choice([k for k in routes if left_out.isdisjoint(k.split("+"))] or ["forks"])
    words, arguments = route.split("+"), f"last, {ITEMS}"
    if kind == "fill":
        definition = dice.choice(FILLS)
    elif kind == "failure":
        delays = dice.choices([0, 0.02, 0.15], k=count)
        definition = FAILURES.format(delays=delays, failing=dice.sample(range(count), 2))
    else:
        definition, arguments = dice.choice(SHARED_DRAWS if kind == "shared" else OWN_DRAWS)
    options = [OPTIONS[word] for word in words if word in OPTIONS]
    options += [f"n={1 if 'using' in words else dice.choice([1, 2, 3])}", "progress=False"]
    function = "imap" if "imap" in words else "map"
    call = f"list(parallelz.{function}({arguments}, {', '.join(options)}))"
    outcome = f"lambda: ({call}, {'kept' if kind == 'fill' else None})"
    step = f"out = show(attempt({outcome}, {kind in ('shared', 'fill')}))  # {route}"
    maker = dice.choice(GENERATORS)
    steps = [definition, f"with parallelz.using(rc): {step}" if "using" in words else step]
    return [each.replace("GENERATOR", maker).replace("COUNT", str(count)) for each in steps]
