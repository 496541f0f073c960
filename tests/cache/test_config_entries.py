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
