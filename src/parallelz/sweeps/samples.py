"""Chooses the cells that ``accept=`` computes again: few, but with many different values."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Sequence


def unlike_rows(columns: Sequence[Sequence[str]], count: int) -> list[int]:
    """Return the sorted places of `count` rows of a table, or of all if it has no more.

    Each next row is one with the most values that no chosen row has. Once all values are among
    them, the further rows are spread evenly.
    """
    length = len(columns[0])
    if count >= length:
        return [*range(length)]
    unseen = [defaultdict[str, list[int]](list) for _ in columns]  # the places of each value
    for places, column in zip(unseen, columns, strict=True):
        for place, value in enumerate(column):
            places[value].append(place)
    scores, chosen = [len(columns)] * length, set[int]()
    while len(chosen) < count and (best := max(scores)):
        # Ties go to both ends in turn, where the extreme values usually are.
        is_odd = len(chosen) % 2
        chosen.add(
            row := length - 1 - scores[::-1].index(best) if is_odd else scores.index(best)
        )
        for places, column in zip(unseen, columns, strict=True):
            for place in places.pop(column[row], ()):
                scores[place] -= 1
    rest, lacking = [k for k in range(length) if k not in chosen], count - len(chosen)
    chosen.update(rest[(2 * k + 1) * len(rest) // (2 * lacking)] for k in range(lacking))
    return sorted(chosen)
