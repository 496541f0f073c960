"""Where the values of a leaving host go."""

from parallelz.core.locations import Locations
from parallelz.protocol.transfers import FetchEnded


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
        locations.validate()

    for other in others:
        answer("full")
        assert locations.hand_over(leaving, controller_bytes_max=0) == "full"
        locations.release(other, "client")
    answer(None)
    assert locations.hand_over(leaving, controller_bytes_max=0) == "done"
    assert full.id in value.copies
