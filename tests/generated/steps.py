"""Write the steps of a program, one at a time, while the oracle runs them."""

from __future__ import annotations

import contextlib
from collections.abc import Iterator

from generated.tasks import TaskWriter
from generated.theme import Theme
from generated.values import ValueWriter
from generated.vocabulary import AGAIN, CELLS, CONNECT, IMPORT_OTHER, LAB, is_map


class StepWriter:
    """The oracle keeps `variables` up to date, and appends each accepted step to `done`."""

    def __init__(self, theme: Theme, variables: dict, done: list[str]) -> None:
        self.theme, self.dice, self.done = theme, theme.dice, done
        self.values = ValueWriter(theme, variables)
        self.tasks = TaskWriter(self.values)
        self.calls: list[str] = []  # the arguments of maps, which later maps use again

    def __iter__(self) -> Iterator[str]:
        yield from self._opening()
        weights = {"map": 7, "assign": 3, "edit": 4, "restore": 2}
        weights["surroundings"] = 4 if self.theme.has_late else 1
        for steps_left in reversed(range(self.dice.randint(5, 15))):
            (action,) = self.dice.weighted(weights)
            if action == "map" or not steps_left or not self.calls:
                with contextlib.suppress(Exception):  # a chosen value lacks a chosen part
                    yield from self._map()
            elif action == "assign":
                yield self.values.assignment(self.dice.choice([*self.theme.places]))
            elif action == "edit":
                yield self.values.edit()
            elif action == "restore":
                yield self._earlier_step()
            else:
                yield from self._change_of_surroundings()

    def _opening(self) -> Iterator[str]:
        theme = self.theme
        if theme.uses("using", "view"):
            yield CONNECT
        writes_lab = self._new_lab()
        if theme.has_lab:
            if theme.has_autoreload:
                yield "%load_ext autoreload\n%autoreload 2"
            yield writes_lab
            yield "import lab"
        if theme.has_other:
            yield IMPORT_OTHER
        yield from self._new_surroundings()
        for place, home in theme.places.items():
            if home not in ("module", "other") or self.dice.chance(0.3):
                yield self.values.assignment(place)

    def _map(self) -> Iterator[str]:
        if not self.calls or self.dice.chance(0.35):
            definitions, arguments = self.tasks.task(alias=f"f{len(self.calls)}")
            yield from definitions
            self.calls.append(arguments)
        yield self.tasks.map(self.dice.choice(self.calls[-2:]))

    def _earlier_step(self) -> str:
        """Return a step to run again, which often restores an equal value."""
        repeatable = [
            step
            for step in self.done
            if not (is_map(step) or step == CONNECT or step.startswith("%"))
        ]
        return self.dice.choice(repeatable or ["pass"])

    def _change_of_surroundings(self) -> Iterator[str]:
        theme, dice = self.theme, self.dice
        if theme.has_lab and dice.chance(0.7):
            writes_lab = self._new_lab()
            if dice.chance(0.7):
                yield writes_lab
            if not theme.has_autoreload and dice.chance(0.8):
                modules = ["lab", "other"] if theme.has_other else ["lab"]
                yield "; ".join(f"importlib.reload({name})" for name in modules)
        elif steps := self._new_surroundings():
            yield dice.choice(steps)
        else:
            yield self.values.edit()

    def _new_lab(self) -> str:
        """Return a step that writes the module `lab`."""
        choice, leaf = self.dice.choice, self.values.leaf
        version = choice([1, 2, 30])
        text = LAB.format(version, *(choice([leaf(), leaf(), "0.0"]) for _ in range(4)))
        return f"pathlib.Path('lab.py').write_text({text!r})"

    def _new_surroundings(self) -> list[str]:
        """Return steps that define the class `Model`, and write the data file and `late`."""
        choice, theme = self.dice.choice, self.theme
        model = (
            "class Model(Box):\n"
            f"    p, q = {self.values.value(1)}, {self.values.value(1)}\n"
            f"    def version(self): return {choice([1, 2])}"
        )
        data = f"np.save('data.npy', np.full({choice(theme.sizes)}, {choice([0.0, 7.0])}))"
        late = f"pathlib.Path('late.py').write_text('def scale(): return {choice([1, 2, 30])}')"
        is_used = {
            model: "Model" in theme.classes,
            data: theme.has_data_file,
            late: theme.has_late,
        }
        return [step for step in is_used if is_used[step]]


def second_run(theme: Theme, program: list[str]) -> list[str]:
    """Return the steps that repeat a program in a new process, or none.

    That process meets the cache or the engine of the first. Mostly it lacks one of the steps.
    """
    if theme.uses("cache"):
        probability = 0.4
    elif CONNECT in program:
        probability = 0.15
    else:
        return []
    if not theme.dice.chance(probability):
        return []
    left_out = theme.dice.choice([step for step in program if not is_map(step)] + [None] * 3)
    return [AGAIN, *(step for step in program if step not in (left_out, CELLS))]
