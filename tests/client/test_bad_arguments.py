"""Arguments that are refused with advice before anything is sent."""

import pytest

from parallelz import AsyncResult, Client, Cluster, ClusterError
from parallelz.cache.storage import cache_of


def test_a_key_for_ssh_needs_a_server(tmp_path):
    with pytest.raises(ClusterError, match="sshkey needs sshserver"):
        Client(profile_dir=tmp_path, sshkey=tmp_path / "key")


@pytest.mark.parametrize("value", ["", 1, b"folder"])
def test_what_names_no_cache_is_refused(value):
    with pytest.raises(TypeError, match="cache must be True, False, a directory or a Cache"):
        cache_of(value)


def test_no_results_cannot_be_joined():
    with pytest.raises(ValueError, match="at least one result"):
        AsyncResult.join()


def test_engines_cannot_start_before_their_controller(tmp_path):
    with pytest.raises(ClusterError, match="start the controller before its engines"):
        Cluster(profile_dir=tmp_path).start_engines_sync(1)
