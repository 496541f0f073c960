"""What a seed decides for its whole program.

A program has only a few routes, places, kinds of values and sizes. So its values are often
equal, and its steps often meet the same object.
"""

from __future__ import annotations

import random

from generated.vocabulary import LEAVES, MODULE_HOMES, PLACES, ROUTES, SIZES, SMALL_SIZES

FURTHER_HOMES = ["global", "class", "callee", "module", "module", "imported", "other"]


class Dice(random.Random):
    def chance(self, probability: float) -> bool:
        return self.random() < probability

    def weighted(self, weights: dict[str, float], count: int = 1) -> list[str]:
        return self.choices(list(weights), list(weights.values()), k=count)


class Theme:
    def __init__(self, seed: int) -> None:
        dice = self.dice = Dice(seed)
        self.routes = dice.weighted(ROUTES, dice.choice([1, 1, 2]))
        self.leaves = dice.weighted(LEAVES, dice.choice([1, 2, 3]))
        self.has_cells = dice.chance(0.2)
        self.has_data_file = dice.chance(0.15)
        self.write_probability = dice.choice([0, 0.3, 0.6])

        # Only tasks import the module `late`. A notebook does not fork, so it takes one route.
        self.has_late = self.has_cells and dice.chance(0.3) and not self.uses("threads")
        if self.has_late:
            self.routes = [dice.choice([*self.routes, "spawn+cache"])]
        self.tasks_assign_globals = seed % 7 == 3 and not self.uses("view", "threads")

        homes = ["global", *dice.sample(FURTHER_HOMES, dice.choice([0, 1, 2]))]
        self.has_lab = not MODULE_HOMES.isdisjoint(homes)
        self.has_other = "other" in homes
        self.classes = ["Model"] if "class" in homes else []
        if self.has_lab:
            homes.append("module")
            self.classes.append("lab.Cell")
        self.places = {place: home for home in homes for place in dice.sample(PLACES[home], 2)}
        self.has_autoreload = self.has_cells and not self.has_other and dice.chance(0.4)

        # See "large_module_data" in `exclusions`.
        is_small = self.has_lab and "view" in self.routes
        self.sizes = dice.choices(SMALL_SIZES if is_small else SIZES, k=2)
        self.fills = dice.choice([[0.0], [0.0, 1.0]])

    def uses(self, *words: str) -> bool:
        """Return whether a route of the program has one of these words, such as "cache"."""
        return any(word in route.split("+") for route in self.routes for word in words)
