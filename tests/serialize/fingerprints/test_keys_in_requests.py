"""A result is not stored if its request has a key from the environment, under any name."""

import pytest

from parallelz.errors import CannotCache
from parallelz.serialize.fingerprints.live import LiveObjects

KEY = "0123456789/abcdef+0123456789"


@pytest.mark.parametrize(
    "parts",
    [
        {"url": f"http://localhost/area/{KEY}/1"},
        {"url": "http://localhost", "params": {"appid": KEY}},
        {"url": "http://localhost", "headers": {"X-Account": KEY}},
    ],
    ids=["path", "query", "header"],
)
def test_only_a_variable_with_the_name_of_a_secret_counts(parts, monkeypatch):
    request = pytest.importorskip("requests").Request("GET", **parts).prepare()
    monkeypatch.setenv("DATA_SET", KEY)
    monkeypatch.setenv("SORT_KEY", "localhost")  # too short
    LiveObjects().check_part_of_result(request)
    monkeypatch.setenv("MAP_KEY", KEY)
    with pytest.raises(CannotCache, match="contain an API key"):
        LiveObjects().check_part_of_result(request)
