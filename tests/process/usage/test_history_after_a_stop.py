"""The file that a stopped cluster leaves is a complete backup by itself."""

import shutil

import pytest

from parallelz import Cluster
from parallelz.store.folding import URGENT_BYTES_MAX

pytestmark = pytest.mark.process

ITEM_BYTES = 500_000


def test_a_copy_of_the_file_has_the_large_results_of_the_last_map(tmp_path):
    numbers = range(2 * URGENT_BYTES_MAX // ITEM_BYTES)
    with Cluster(n=1, profile_dir=tmp_path / "first") as rc:
        result = rc.load_balanced_view().map_async(lambda n: bytes([n]) * ITEM_BYTES, numbers)
        values = result.get()
    (file,) = tmp_path.glob("first/*.sqlite*")
    (tmp_path / "copy").mkdir()
    shutil.copy(file, tmp_path / "copy")
    with Cluster(n=1, profile_dir=tmp_path / "copy") as rc:
        assert rc.get_result(result.msg_ids).get() == values
