"""The files that a stopped cluster leaves are a backup together."""

import shutil

import pytest

from parallelz import Cluster, NotRecorded

pytestmark = pytest.mark.process


def test_a_copy_has_the_large_items_of_maps_or_names_their_file(tmp_path):
    items = [bytes([number]) * 500_000 for number in range(8)]
    with Cluster(n=1, profile_dir=tmp_path / "first") as rc:
        result = rc.load_balanced_view().map_async(bytes, items)
        assert result.get() == items
    (tmp_path / "copy").mkdir()
    for file in tmp_path.glob("first/parallelz.sqlite*"):
        shutil.copy(file, tmp_path / "copy")
    with Cluster(n=1, profile_dir=tmp_path / "copy") as rc:
        assert rc.get_result(result.msg_ids[1:]).get() == items[1:]
        copied = [*tmp_path.glob("copy/parallelz.sqlite-items-*")]
        assert rc.resubmit(result.msg_ids[1:]).get() == items[1:]
        for file in copied:
            file.unlink()
        with pytest.raises(LookupError, match=r"parallelz\.sqlite-items-\d+ is missing"):
            rc.get_result(result.msg_ids[0]).get()
        with pytest.raises(NotRecorded, match=r"parallelz\.sqlite-items-\d+ is missing"):
            rc.resubmit(result.msg_ids[0])
