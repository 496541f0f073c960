"""Which file system a path is on, from mount tables as Linux writes them."""

from pathlib import Path

import pytest

from parallelz.system.files import mounts

pytestmark = pytest.mark.linux(reason="the table is that of Linux")

TABLE = r"""/dev/sda1 / ext4 rw,relatime 0 0
auto.home /u autofs rw,fd=7 0 0
auto.direct /u/ada autofs rw,fd=7 0 0
filer:/ada /u/ada nfs4 rw,vers=4.2,hard,local_lock=none 0 0
tmpfs /u/ada/fast tmpfs rw 0 0
filer:/old /old\040home nfs rw,vers=3,nolock,local_lock=all 0 0
filer:/posix /posix nfs rw,vers=3,local_lock=posix 0 0
mds@o2ib:/a /lustre1 lustre rw,flock,lazystatfs 0 0
mds@o2ib:/b /lustre2 lustre rw,localflock 0 0
gpfs0 /gpfs gpfs rw 0 0
beegfs_nodev /bee beegfs rw 0 0
/dev/cvfsctl1_vol0 /stornext cvfs rw 0 0
ada@desk: /desk fuse.sshfs rw,nosuid 0 0
"""


@pytest.mark.parametrize(
    ("path", "is_network", "shares_locks"),
    [
        ("/u/ada/.ipython/new.sqlite", True, True),
        ("/u/ada", True, True),
        ("/u/ada/fast/x", False, True),
        ("/gpfs2/x", False, True),
        ("/old home/x", True, False),
        ("/posix/x", True, False),
        ("/lustre1/x", True, True),
        ("/lustre2/x", True, False),
        ("/gpfs/x", True, True),
        ("/bee/x", True, False),
        ("/stornext/x", True, False),
        ("/desk/x", True, False),
    ],
)
def test_the_innermost_mount_decides(path, is_network, shares_locks, tmp_path, monkeypatch):
    (tmp_path / "mounts").write_text(TABLE)
    monkeypatch.setattr(mounts, "MOUNT_TABLE", tmp_path / "mounts")
    (tmp_path / "link").symlink_to(path)
    for each in (Path(path), tmp_path / "link"):
        found = mounts.mount_of(each)
        assert (found.is_network, found.shares_locks) == (is_network, shares_locks)


def test_without_a_table_locks_are_not_trusted(tmp_path, monkeypatch):
    monkeypatch.setattr(mounts, "MOUNT_TABLE", tmp_path / "missing")
    assert not mounts.mount_of(tmp_path).shares_locks
