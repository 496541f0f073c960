"""The guesses about a program see its code, also under a magic, and none of its comments."""

import pytest
from IPython.core.inputtransformer2 import TransformerManager

from parallelz.serialize.modules.source_text import unwrapped, without_comments


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("found.append(x)  # don't drop what was found\n", "found.append(x)\n"),
        ("# run(0)\nload()#'mine'\n", "\nload()\n"),
        ("load('#1', \"it's #2\")  # both", "load('#1', \"it's #2\")"),
        (r"load('\'#')", r"load('\'#')"),
    ],
)
def test_comments_are_dropped(text, expected):
    assert without_comments(text) == expected


@pytest.mark.parametrize(
    ("cell", "expected"),
    [
        ("%time load('a', \"b\")", "load('a', \"b\")"),
        ("for k in ks:\n    data = %time load(k)", "for k in ks:\n    data = load(k)"),
        ("%%time\n\ndef f():\n    return 1", "def f():\n    return 1"),
        ("%%capture out\n%%time\n!ls\nload()", "get_ipython().system('ls')\nload()"),
        ("%px load()", "get_ipython().run_line_magic('px', 'load()')"),
    ],
)
def test_timed_code_is_put_back(cell, expected):
    assert unwrapped(TransformerManager().transform_cell(cell)).strip() == expected
