from __future__ import annotations

import pytest

from parallelz import Dependency, InvalidDependency, LoadBalancedView
from parallelz.client.views.dependencies import depends_on
from parallelz.protocol import messages


def test_all_needs_every_task_and_any_needs_one() -> None:
    both = Dependency(["a", "b"])
    either = Dependency(["a", "b"], all=False)
    assert not both.check({"a"})
    assert both.check({"a", "b"})
    assert either.check({"b"})
    assert Dependency().check(())


def test_failures_count_only_when_asked_for() -> None:
    assert not Dependency(["a"]).check((), {"a"})
    assert Dependency(["a"], success=False, failure=True).check((), {"a"})
    assert Dependency(["a"], success_only=False).check((), {"a"})


def test_unreachable_as_soon_as_that_is_certain() -> None:
    both = Dependency(["a", "b"])
    either = Dependency(["a", "b"], all=False)
    assert both.unreachable((), {"a"})
    assert not either.unreachable((), {"a"})
    assert either.unreachable((), {"a", "b"})


def test_it_must_count_something() -> None:
    with pytest.raises(ValueError, match="success or failure"):
        Dependency(["a"], success=False)


@pytest.mark.parametrize("nonsense", [5, [5], b"x", object(), "", [""], {"a": 1}, {}])
def test_nonsense_is_an_invalid_dependency(nonsense: object) -> None:
    with pytest.raises(InvalidDependency):
        depends_on(nonsense)


def test_what_users_give_becomes_a_message() -> None:
    assert depends_on(None) is None
    assert depends_on([]) is None
    assert depends_on("a") == messages.Dependency(["a"])
    assert depends_on([["b"], {"a"}]) == messages.Dependency(["a", "b"])
    mapping = Dependency(["a"], all=False, failure=True).as_dict()
    assert depends_on(mapping) == messages.Dependency(["a"], all=False, failure=True)


def test_a_dependency_is_a_set_that_keeps_its_rules(lv: LoadBalancedView) -> None:
    result = lv.map_async(abs, [1, 2])
    either = Dependency(["a"], all=False) | Dependency(result, all=False)
    assert either == {"a", *result.msg_ids}
    for derived in (either, either - {"a"}, either & {"a"}, either.copy(), either | result):
        assert derived.all is False
    later = Dependency()
    later.add(result)
    later.update(["a"], "b")
    assert later == {"a", "b", *result.msg_ids}
    assert result in later
    assert "c" not in later
    assert later.success_only is True
    with pytest.raises(ValueError, match="count tasks differently"):
        _ = either | later


def test_a_union_with_nothing_is_a_copy() -> None:
    original = Dependency(["a"], all=False)
    united = original.union()
    united.add("b")
    assert (set(original), set(united), united.all) == ({"a"}, {"a", "b"}, False)
