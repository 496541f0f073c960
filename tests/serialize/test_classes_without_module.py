"""A class may have None as its module, as has `Function("y")` of sympy."""

from parallelz.items.parts import kind_of
from parallelz.parallel_map.comparing import differences
from parallelz.serialize.fingerprints.values import ValueHasher


class Applied:
    __module__ = None  # type: ignore[assignment]

    def __init__(self, argument):
        self.argument = argument


def test_its_objects_have_keys():
    one, same, other = (ValueHasher(repr).digest(Applied(k), "the item") for k in (1, 1, 2))
    assert one == same != other


def test_its_objects_are_compared():
    assert differences(Applied(1), [Applied(1)]) == []
    assert differences(Applied(1), [Applied(2)]) != []


def test_its_objects_are_no_arrays_or_tables():
    assert kind_of(Applied(1)) is None
