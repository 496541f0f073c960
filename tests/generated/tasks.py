"""Write the functions that programs map, and the steps that map them.

A task takes a number `x` and an `item`. It returns what `look` says of the values that it has
read, and a value for later steps. With ``x = 0`` it changes nothing, so the oracle can find out
what it reads.
"""

from __future__ import annotations

import re
import textwrap

import numpy as np

from generated.values import ValueWriter
from generated.vocabulary import COPIED_HOMES, FORMS, ITEMS, OPTIONS, slot_of

NUMBERS = "XS"  # stands for the list of `x` until a map chooses one


class TaskWriter:
    def __init__(self, values: ValueWriter) -> None:
        self.values, self.theme, self.dice = values, values.theme, values.dice

    def task(self, alias: str) -> tuple[list[str], str]:
        """Return the steps that define a function, and the arguments with which to map it.

        The last step may store a method, closure or partial in the variable `alias`.
        """
        dice, value = self.dice, self.values.value
        kind = dice.choice(["task", *FORMS])
        form, name = FORMS[kind], kind + dice.choice("12")
        a, b = value(1), value(1)
        item = dice.choice(ITEMS).format(value(0), value(0))
        in_task = {**self.values.variables, "x": 1}
        exec(f"a, b, item = {a}, {b}, {item}; self = Box(a, b)", in_task)

        homes = {place: home for place, home in self.theme.places.items() if dice.chance(0.6)}
        homes |= dict.fromkeys(form.carried, kind)
        if item != "0":
            homes["item"] = "item"
        if self.theme.has_lab and dice.chance(0.3):
            homes["lab.get()"] = "module"
        body = textwrap.indent("\n".join(self._body(homes, in_task)), "    ")

        steps = [form.definition.format(name=name, a=a, b=b, body=body)]
        function = form.function.format(name=name, a=a, b=b)
        if function != name and dice.chance(0.5):
            steps.append(f"{alias} = {function}")
            function = alias
        items = f"{item} for x in {NUMBERS}"
        items = dice.choice([f"[{items}]"] * 4 + [f"({items})"])
        return steps, f"{function}, {NUMBERS}, {items}"

    def _body(self, homes: dict[str, str], in_task: dict) -> list[str]:
        """Return the lines of a task that reads the keys of `homes`, and may write to them."""
        dice, theme = self.dice, self.theme
        reads = {"code": dice.choice([1, 2])}  # expressions by their labels
        lines = ["import late"] if theme.has_late else []
        for index, (root, home) in enumerate(homes.items()):
            text, part = dice.choice(self.values.parts_of(root, in_task) or [(root, 0)])
            if theme.tasks_assign_globals and root in ("g0", "g1", "g2") and dice.chance(0.4):
                lines.insert(0, f"global {root}; {root} = x or {root}")
            elif self._chooses_to_write(text, part, home):
                # Tasks may add only to a copy of their own, or their order would matter.
                adds = home == "item" or (home in COPIED_HOMES and dice.chance(0.7))
                slot = text + slot_of(part)
                by_name = f"{slot} += x" if adds else f"{slot} = x or {slot}"
                lines.append(dice.choice([by_name, f"poke({text}, x, {adds})"]))
                reads[f"{home}{index}_{'add' if adds else 'set'}"] = text
            if root not in reads.values():
                reads[f"{home}{index}"] = root
        return [*lines, self._return_line(reads, dice.choice([*homes] or ["0"]))]

    def _chooses_to_write(self, text: str, part: object, home: str) -> bool:
        if not (slot_of(part) and self.dice.chance(self.theme.write_probability)):
            return False
        # See "read_only_arrays" in `exclusions`. An array inside an object stays writable.
        way = text.removeprefix("self.").rpartition("()")[2]
        is_bare_array = type(part) is np.ndarray and not re.search(r"\.(a|b|data)\b", way)
        read_only_routes = ["view"] if home in COPIED_HOMES else ["view", "using", "spawn"]
        return not (is_bare_array and self.theme.uses(*read_only_routes))

    def _return_line(self, reads: dict[str, object], some_value: str) -> str:
        reads, leaf = dict(reads), self.values.leaf
        for index, name in enumerate(self.theme.classes):
            if self.dice.chance(0.3):
                reads[f"instance{index}"] = f"isinstance({some_value}, {name})"
        if self.theme.has_data_file:
            reads["file"] = "np.load('data.npy')"
        if self.theme.has_late:
            reads["late"] = "late.scale()"
        results = [some_value, f"[0.0, {some_value}, {leaf()}]", f"Box({leaf()}, {leaf()})"]
        keywords = ", ".join(f"{label}={text}" for label, text in reads.items())
        return f"return look({keywords}), {self.dice.choice(['None'] * 3 + results)}"

    def map(self, arguments: str) -> str:
        """Return a step that runs a map, and shows its results and the program's places."""
        choice = self.dice.choice
        route = choice(self.theme.routes)
        words = route.split("+")
        numbers = choice(["[1, 2, 3]"] * 5 + ["[1, 2]", "[1, 2, 3, 4]"])
        passed = ", ".join([arguments.replace(NUMBERS, numbers), *self._options(words)])
        if "view" in words:
            call = f"view.map_sync({passed})"
        elif "imap" in words:
            call = f"list(parallelz.imap({passed}))"
        else:
            call = f"parallelz.map({passed})"
        places = [f"program{index}={place}" for index, place in enumerate(self.theme.places)]
        step = f"out = show({call}, {', '.join(places)})  # {route}"
        return f"with parallelz.using(rc): {step}" if "using" in words else step

    def _options(self, words: list[str]) -> list[str]:
        options = [OPTIONS[word] for word in words if word in OPTIONS]
        if "view" in words:
            return options
        worker_count = self.dice.choice([1, 2]) if "forks" in words else 1
        options += [f"n={worker_count}", "progress=False"]
        if "cache" not in words:
            options += self.dice.choice([[]] * 10 + [["copy=False"], ["chunksize=2"]])
        return options
