"""A loop over `parallelz.imap` may append to its list, as over the built-in `map`."""

import itertools

import pytest
from helpers_variants import BARE

import parallelz

pytestmark = [
    pytest.mark.process,
    pytest.mark.parametrize("bare_or_block", [BARE, "block", "threads"], indirect=True),
]


@pytest.fixture
def context(bare_or_block):
    return "threads" if bare_or_block == "threads" else None


def crawl(function, input_of=lambda todo: [todo], root_count=1, **options):
    """Return the results for a list that gets one more item after each, up to 30."""
    todo, found = [*range(root_count)], []
    for result in parallelz.imap(function, *input_of(todo), progress=False, **options):
        found.append(result)
        todo += [len(todo)] * (len(todo) < 30)
    return found


@pytest.mark.parametrize("root_count", [1, 3])
@pytest.mark.parametrize("ordered", [True, False])
@pytest.mark.parametrize(
    "input_of",
    [lambda k: [k], lambda k: [iter(k)], lambda k: [itertools.repeat(0), k]],
    ids=["list", "iterator", "with a constant"],
)
def test_all_items_run(context, root_count, ordered, input_of):
    found = crawl(lambda *k: sum(k), input_of, root_count, context=context, ordered=ordered)
    assert sorted(found) == [*range(30)]


@pytest.mark.parametrize("root_count", [1, 6])
def test_a_short_chunk_does_not_end_the_list(context, root_count):
    assert crawl(abs, root_count=root_count, chunksize=4, context=context) == [*range(30)]


def test_new_items_keep_their_random_numbers_and_cached_results(context, tmp_path):
    def draw(_):
        return parallelz.rng().random()

    expected = parallelz.map(draw, range(30), seed=1, context=context, progress=False)
    for _ in ("stores", "finds"):
        assert crawl(draw, seed=1, context=context, cache=tmp_path) == expected


def test_an_error_has_the_number_of_its_item(context):
    with pytest.raises(ZeroDivisionError) as raised:
        crawl(lambda k: 1 / (k - 7), context=context)
    assert "item 7" in " ".join(raised.value.__notes__)


def test_it_warns_if_another_input_cannot_go_on(context):
    with pytest.warns(parallelz.CorrectnessWarning, match="has grown"):
        assert crawl(max, lambda k: [itertools.count(), k], context=context) == [0]
