"""Where the processes of dask listen."""

import pytest

from parallelz.sidecars.dask_node import with_addresses


@pytest.mark.parametrize("kind", ["Scheduler", "Worker", "Nanny"])
def test_web_pages_stay_on_their_host_unless_the_user_opens_them(kind):
    options = with_addresses({}, kind, "10.0.0.7")
    assert options["host"] == "10.0.0.7"
    assert options["dashboard_address"].startswith("127.0.0.1:")
    chosen = {"interface": "ib0", "dashboard_address": ":9000"}
    assert with_addresses(chosen, kind, "10.0.0.7") == chosen
