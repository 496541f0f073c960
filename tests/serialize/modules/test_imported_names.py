from __future__ import annotations

import pytest

from parallelz.serialize.modules.files import has_late_imports, imports_in


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("import a.b as c, d", ["a", "a.b", "d"]),
        ("def f():\n    from a import (b,\n        c)", ["a", "a.b", "a.c"]),
        ("from a import *", ["a"]),
        ("from . import b", ["own", "own.inner", "own.inner.b"]),
        ("from ..c import d", ["own", "own.c", "own.c.d"]),
        ("%matplotlib inline\nimport a\n!ls\nfrom b import c", ["a", "b", "b.c"]),
        ("x = 'import'", []),
        ("what is important is no import of anything", []),
    ],
)
def test_a_text_names_the_modules_that_it_imports(text: str, expected: list[str]) -> None:
    assert list(imports_in(text, "own.inner")) == expected


def test_imports_in_functions_are_late() -> None:
    assert not has_late_imports("import a\nfrom b import c\nx = 1")
    assert has_late_imports("def f():\n    import a")
    assert has_late_imports("def f(): from a import b")
