"""Where the values of a leaving host go."""

from simulation.invariants import validate_locations

from parallelz.protocol.transfers import FetchEnded
from parallelz.scheduler.locations import Locations


def test_a_full_host_is_asked_again_only_after_it_has_dropped_something():
    locations = Locations()
    leaving, full = (locations.site(name, "depot", name) for name in "ab")
    for site in (leaving, full):
        locations.open(site, f"tcp://{site.host}")
    value = locations.hold("value", 100, "client", leaving)
    others = [locations.hold(key, 60, "client", full) for key in ("first", "second")]
    leaving.is_leaving = True

    def answer(obstacle):
        assert locations.hand_over(leaving, controller_bytes_max=0) == "busy"
        number = value.arriving[full.id].number
        locations.fetch_ended(full, FetchEnded(value.key, number, 0.0, obstacle))
        validate_locations(locations)

    for other in others:
        answer("full")
        assert locations.hand_over(leaving, controller_bytes_max=0) == "full"
        locations.release(other, "client")
    answer(None)
    assert locations.hand_over(leaving, controller_bytes_max=0) == "done"
    assert full.id in value.copies


def test_a_full_host_passes_on_what_it_does_not_need_and_one_copy_stays():
    locations = Locations()
    full, other = (locations.site(name, "depot", name) for name in "ab")
    for site in (full, other):
        locations.open(site, f"tcp://{site.host}")
    needed, old, new = (locations.hold(key, 100, "client", full) for key in "xyz")
    full.full_bytes = 200
    assert not locations.drop_spares(full, ())
    assert locations.pass_on(full, 100, {needed.key})
    assert (needed.arriving, new.arriving) == ({}, {})
    locations.fetch_ended(other, FetchEnded(old.key, old.arriving[other.id].number))
    assert not locations.drop_spares(other, ())
    assert locations.drop_spares(full, ())
    assert list(old.copies) == [other.id]
    validate_locations(locations)


def test_a_depot_that_connects_late_does_not_make_the_controller_send_twice():
    locations = Locations()
    late, *others = (locations.site(name, "depot", name) for name in "abc")
    for site in others:
        locations.open(site, f"tcp://{site.host}")
    value = locations.hold("value", 100, "client", locations.controller)
    for site in (late, *others):
        locations.want(value, site)
    for _ in range(2):
        locations.open(late, "tcp://a")
        readers = [k for k, to in value.arriving.items() if to.source is locations.controller]
        assert readers == ["b"]
    validate_locations(locations)
