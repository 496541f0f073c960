"""Whatever order its tasks end in, a `Window` gives each item once, and reads only so far."""

import itertools
import random

import pytest

from parallelz.items.spare_items import AHEAD_PER_WORKER, STEP_MAX
from parallelz.parallel_map.window import Window

SEEDS = range(150)


class FakeCrew:
    """Ends random tasks among the first that are unfinished; it cannot send the item `bad`."""

    has_failed = False

    def __init__(self, dice, chunksize, bad=None):
        self.size, self.pending, self.ended = dice.randint(1, 3), {}, {}
        self.room = dice.choice([0, 30])
        self._dice, self._chunksize, self._bad = dice, chunksize, bad

    def add(self, first, rows):
        assert not self.has_failed
        for start in range(0, len(rows), self._chunksize):
            items = [item for (item,) in rows[start : start + self._chunksize]]
            assert items[0] == first + start
            if self._bad in items:
                raise OSError(items[0])
            self.pending[first + start] = items

    def poll(self):
        if self._running() and self._dice.random() < 0.3:
            self.wait()

    def wait(self):
        running = self._running()
        assert running, "this wait would never end"
        is_first_slow = len(running) > 1 and self._dice.random() < 0.9
        self.ended[self._dice.choice(running[is_first_slow:])] = None

    def _running(self):
        return [task for task in self.pending if task not in self.ended][: self.size]

    def has_room(self):
        return len(self.ended) < self.room

    def take(self, task):
        del self.ended[task]
        return self.pending.pop(task)


def results_of(dice, crew, items, **options):
    window = Window(crew, zip(items), [items], **options)
    while tasks := window.next_tasks(dice.choice([1, 1, 50])):
        window.note_pace(len(tasks), dice.choice([0.0] * 30 + [9.0]), 0)
        for task in tasks:
            yield from crew.take(task)
    assert window.is_exhausted(may_read=False)


def random_map(seed, bad=None):
    dice = random.Random(seed)
    options = {"is_ordered": dice.random() < 0.6, "chunksize": dice.choice([1, 1, 4])}
    return dice, FakeCrew(dice, options["chunksize"], bad), options


def check_all_came(found, count, options):
    assert (found if options["is_ordered"] else sorted(found)) == [*range(count)]


def test_each_item_comes_once_and_few_are_read_ahead():
    for seed in SEEDS:
        dice, crew, options = random_map(seed)
        count, is_generator, found = dice.randrange(120), dice.random() < 0.4, []
        items = (k for k in range(count)) if is_generator else [*range(count)]
        near_count = AHEAD_PER_WORKER * crew.size
        far_count = STEP_MAX * (crew.size + 1) + crew.room
        for result in results_of(dice, crew, items, **options):
            found.append(result)
            assert len(crew.pending) <= (near_count if is_generator else far_count), seed
        check_all_came(found, count, options)


def test_a_list_may_grow_after_each_result():
    for seed in SEEDS:
        dice, crew, options = random_map(seed)
        todo, found = [*range(dice.randint(1, 20))], []
        for result in results_of(dice, crew, dice.choice([todo, iter(todo)]), **options):
            found.append(result)
            todo += range(len(todo), min(len(todo) + dice.randint(1, 2), 60))
        check_all_came(found, 60, options)


@pytest.mark.parametrize("source", ["input", "crew"])
def test_an_error_follows_the_results_of_all_earlier_items(source):
    def failing(count):
        yield from range(count)
        raise OSError(count)

    for seed in SEEDS:
        place, found = seed % 40, []
        dice, crew, options = random_map(seed, place if source == "crew" else None)
        items = failing(place) if source == "input" else range(99)
        with pytest.raises(OSError, match=r"^\d+$") as raised:
            found += results_of(dice, crew, items, **options)
        check_all_came(found, raised.value.args[0], options)
        assert place - len(found) < options["chunksize"]


@pytest.mark.parametrize(("has_failed", "ended_count"), [(False, 30), (True, 7)])
def test_others_pass_a_slow_item_as_long_as_there_is_room(has_failed, ended_count):
    class CrewWithSlowItem(FakeCrew):
        def poll(self): ...

        def wait(self):
            self.has_failed = has_failed
            self.ended[self._running()[-1]] = None

    crew = CrewWithSlowItem(random.Random(0), 1)
    crew.size, crew.room, items = 2, 30, itertools.count()
    assert Window(crew, zip(items), [items], is_ordered=True).next_tasks() == [0]
    assert ended_count < len(crew.ended) <= ended_count + 4
