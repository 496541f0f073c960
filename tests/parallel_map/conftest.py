import pytest
from helpers_variants import BARE

import parallelz
from parallelz.parallel_map import patience


@pytest.fixture
def no_time_to_finish(monkeypatch):
    """Let an item's error interrupt the other items at once."""
    monkeypatch.setattr(patience, "FINISH_MIN_S", 0)


@pytest.fixture(scope="module")
def block_client(tmp_path_factory):
    with parallelz.Cluster(n=2, store="none", profile_dir=tmp_path_factory.mktemp("p")) as rc:
        yield rc


@pytest.fixture(params=[BARE, "block"])
def bare_or_block(request, block_client):
    """Like `back_end`, but cheaper: the tests of a file share the cluster, through `using`."""
    if request.param == "bare":
        request.getfixturevalue("no_cluster")
        yield request.param
    else:
        with parallelz.using(block_client):
            yield request.param
