"""Which strings in a function's data may name files, and which variable has them."""

from collections import OrderedDict
from pathlib import Path

import pytest
from helpers_web_service import defined

from parallelz.serialize.fingerprints.agreement import is_empty
from parallelz.serialize.fingerprints.calls import CallKeys

WORDS = ["figures", "/data", "table.csv", "run2", *(f"w{k}" for k in range(10_000))]


def keys_with(**variables):
    names = defined(f"def task(k): return {', '.join(variables)}")
    names.update(variables)
    return CallKeys(names["task"], lambda _: None, {})


def names_in(**variables):
    return {*WORDS[:4]}.intersection(keys_with(**variables).context.texts)


@pytest.mark.parametrize("kind", [dict, OrderedDict])
def test_the_words_of_a_vocabulary_name_nothing(kind):
    numbers = kind((word, k) for k, word in enumerate(WORDS))
    assert names_in(numbers=numbers, words=kind(enumerate(WORDS))) == {"table.csv", "run2"}
    for both in ["figures", numbers], [numbers, "figures"]:
        assert "figures" in names_in(both=both)
    assert "figures" in names_in(a="figures", numbers=numbers)


def test_the_words_of_other_dicts_name_folders():
    assert names_in(labels=dict.fromkeys(WORDS[:1200], 1)) == {*WORDS[:4]}
    assert names_in(folders=dict.fromkeys(WORDS, "a")) == {*WORDS[:4]}


def test_punctuation_in_a_column_names_nothing():
    pyarrow = pytest.importorskip("pyarrow")
    cells = [".", "..", "*.*", "~", "*.csv", "runs"]
    texts = keys_with(column=pyarrow.array(cells)).context.texts
    assert [each for each in cells if each in texts] == ["*.csv", "runs"]


def test_the_variable_that_names_a_folder_is_known():
    keys = keys_with(options={"to": "./plots/"}, source=Path("raw/day"), size=1)
    assert keys.holder_of("plots") == "the global variable 'options'"
    assert keys.holder_of(str(Path("raw/day"))) == "the global variable 'source'"
    assert keys.holder_of("logs") == ""


def test_a_dict_without_a_truth_value_can_be_asked_whether_it_is_empty():
    class Sparse(dict):
        def __bool__(self):
            raise ValueError("the truth value of an array is ambiguous")

    assert [*map(is_empty, [Sparse(), Sparse(a=1)])] == [True, False]
