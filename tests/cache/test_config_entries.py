"""The digests of a config's entries."""

import numpy as np

from parallelz.cache.configs import configs_among, digests_of


def test_an_entry_may_be_pickled_by_its_name():
    label = "the global variable 'CONFIG'"
    found = [
        digests_of(configs_among({label: {"link": link, "size": 3}}), {})[label]
        for link in (np.log, np.sqrt, Ellipsis)
    ]
    assert len({digest for each in found for digest in each.values()}) == 4


def test_what_entries_share_is_read_once():
    class Terrain:
        read_count = 0

        def __reduce__(self):
            Terrain.read_count += 1
            return list, ()

    terrain = Terrain()
    stations = {k: [k, terrain] for k in range(50)}
    [digests] = digests_of(configs_among({"the global variable 'S'": stations}), {}).values()
    assert (len(digests), Terrain.read_count) == (50, 1)


def test_a_dict_whose_keys_cannot_be_printed_is_no_config():
    assert configs_among({"the global variable 'FACTORS'": {10**5000: [2, 5]}}) == {}


def test_a_short_list_has_the_same_digests_whether_entries_share_it_or_not():
    layers = [8, 8]
    shared, apart = (
        digests_of(configs_among({"the global variable 'C'": {"a": layers, "b": each}}), {})
        for each in (layers, [*layers])
    )
    assert shared == apart
