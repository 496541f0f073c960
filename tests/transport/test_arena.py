"""Memory that processes share: what is read stays, what is not needed is used again."""

from __future__ import annotations

import contextlib
import gc
import logging
import os
import subprocess
import sys
import tempfile
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from parallelz.errors import SerializationError
from parallelz.ids import SessionId
from parallelz.protocol.buffers import Buffer, SharedBuffer, SharedRef, own_views_of, view_of
from parallelz.settings import SHARED_MEMORY_DIR_VARIABLE, shared_memory_root
from parallelz.system.files.mounts import Mount
from parallelz.transport.arena import Arena
from parallelz.transport.security import new_secrets
from parallelz.transport.shared_memory import (
    Lease,
    Leases,
    Sweeper,
    directory_for,
    is_usable,
    make_directory,
)

if sys.platform != "win32":
    import resource


pytestmark = [
    pytest.mark.posix(reason="Windows copies data instead of sharing it"),
]

MIB = 1024 * 1024
ALICE = SessionId("a11ce")


@pytest.fixture
def directory() -> Iterator[Path]:
    parent = shared_memory_root() if sys.platform == "linux" else None
    with tempfile.TemporaryDirectory(dir=parent, prefix="pz-") as root:
        path = Path(root) / "parallelz-test"
        assert make_directory(path)
        yield path


@pytest.fixture
def arena(directory: Path) -> Iterator[Arena]:
    arena = Arena(directory, ALICE)
    yield arena
    arena.close()


def only(buffers: object) -> SharedBuffer:
    """Return the one buffer that was copied."""
    (buffer,) = buffers  # type: ignore[misc, attr-defined]
    assert isinstance(buffer, SharedBuffer)
    return buffer


def files(directory: Path) -> list[str]:
    return sorted(p.name for p in directory.rglob("*") if p.is_file())


@pytest.mark.parametrize(("free", "physical"), [(10 * MIB, 2**34), (2**34, 10 * MIB)])
def test_on_a_full_disk_half_of_the_rest_or_of_the_memory_is_used(
    arena: Arena, monkeypatch: pytest.MonkeyPatch, free: int, physical: int
) -> None:
    monkeypatch.setattr("shutil.disk_usage", lambda _: (2**40, 2**40 - free, free))
    monkeypatch.setattr("parallelz.transport.arena.physical_bytes", lambda: physical)
    monkeypatch.setattr("parallelz.transport.arena.mount_of", lambda _: Mount("apfs"))
    assert not isinstance(arena.copy_in([bytes(6 * MIB)])[0], SharedBuffer)
    assert only(arena.copy_in([bytes(4 * MIB)])).nbytes == 4 * MIB


def test_half_of_a_tmpfs_stays_free_even_if_it_is_larger_than_the_memory(
    arena: Arena, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("shutil.disk_usage", lambda _: (2**50, 2**49, 2**49))
    monkeypatch.setattr("parallelz.transport.arena.mount_of", lambda _: Mount("tmpfs"))
    assert not isinstance(arena.copy_in([bytes(4 * MIB)])[0], SharedBuffer)


def test_appended_items_are_seen_where_a_mapping_is_a_snapshot(
    directory: Path, arena: Arena, monkeypatch: pytest.MonkeyPatch
) -> None:
    def fake_mapping(lease: Lease, access: int) -> bytes:
        return os.pread(lease.fd, MIB, 0)

    monkeypatch.setattr("parallelz.protocol.buffers.SHOWS_LATER_WRITES", False)
    monkeypatch.setattr(Lease, "mapped", fake_mapping)
    leases = Leases(directory)
    first = leases.take(arena.pack([b"first"]).ref)
    assert view_of(first) == b"first"
    second = leases.take(arena.pack([b"second"]).ref)
    assert second.holder is first.holder
    assert view_of(second) == b"second"


def test_what_was_copied_in_can_be_read_and_not_written(directory: Path, arena: Arena) -> None:
    first, second = os.urandom(MIB), os.urandom(3 * MIB)
    copied = arena.copy_in([first, memoryview(second)])
    leases = Leases(directory)
    read = [leases.take(each.ref) for each in copied if isinstance(each, SharedBuffer)]
    assert [bytes(view_of(each)) for each in read] == [first, second]
    assert all(view_of(each).readonly for each in read)


def test_who_changes_what_it_reads_is_alone_with_that(directory: Path, arena: Arena) -> None:
    copied = only(arena.copy_in([b"a" * 2 * MIB]))
    same, *apart = (Leases(directory).take(copied.ref) for _ in range(3))
    one, other = (own_views_of([each], are_ours=True) for each in apart)
    again = own_views_of([same, same], are_ours=False)
    one[0][:1] = b"b"
    again[0][:1] = b"c"
    assert bytes(other[0][:1]) == bytes(view_of(copied)[:1]) == bytes(view_of(same)[:1]) == b"a"
    del copied, same, apart, other, again
    arena.copy_in([b"d" * 2 * MIB])
    assert bytes(one[0][:2]) == b"ba"


def test_small_buffers_stay_where_they_are(arena: Arena) -> None:
    small = bytes(MIB)
    assert arena.copy_in([small]) == [small]


def test_spare_segments_stay_idle_while_one_is_enough(arena: Arena) -> None:
    data = [bytes(2 * 1024 * 1024)]
    burst = [arena.copy_in(data) for _ in range(3)]
    burst.clear()
    assert len({only(arena.copy_in(data)).ref.segment for _ in range(6)}) == 1


def test_what_is_read_is_not_written_over(directory: Path, arena: Arena) -> None:
    copied = only(arena.copy_in([b"a" * 2 * MIB]))
    read = view_of(Leases(directory).take(copied.ref))
    part = read[10:20]
    del copied, read
    again = only(arena.copy_in([b"b" * 2 * MIB]))
    assert again.ref.segment == 1
    assert bytes(part) == b"a" * 10


def test_what_nobody_needs_is_used_again(directory: Path, arena: Arena) -> None:
    copied = only(arena.copy_in([b"a" * 2 * MIB]))
    read = Leases(directory).take(copied.ref)
    del copied, read
    gc.collect()
    again = only(arena.copy_in([b"b" * 2 * MIB]))
    assert again.ref.segment == 0
    assert bytes(view_of(Leases(directory).take(again.ref))[:3]) == b"bbb"


def test_what_was_meant_before_is_not_taken_for_what_is_there_now(
    directory: Path, arena: Arena
) -> None:
    old = only(arena.copy_in([b"a" * 2 * MIB])).ref
    new = only(arena.copy_in([b"b" * 2 * MIB])).ref
    assert (new.segment, new.generation) == (old.segment, old.generation + 1)
    for stale in (Leases(directory).take(old), Leases(directory).hold(old)):
        with pytest.raises(SerializationError, match="reused for other data"):
            view_of(stale)


def test_who_passes_it_on_keeps_it_there(directory: Path, arena: Arena) -> None:
    held = Leases(directory).hold(only(arena.copy_in([b"a" * 2 * MIB])).ref)
    arena.copy_in([b"b" * 2 * MIB])
    assert bytes(view_of(Leases(directory).take(held.ref))[:3]) == b"aaa"


def test_a_name_that_leads_elsewhere_is_not_followed(directory: Path) -> None:
    ref = SharedRef("../x", 0, 1, 0, 10)
    with pytest.raises(SerializationError, match="not the name of an arena"):
        view_of(Leases(directory).take(ref))


@contextlib.contextmanager
def files_left(count: int) -> Iterator[None]:
    """Let this process open about so many more files."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (256, hard))
    taken = []
    with contextlib.suppress(OSError):
        while True:
            taken.append(os.open(os.devnull, os.O_RDONLY))
    for _ in range(count):
        os.close(taken.pop())
    try:
        yield
    finally:
        resource.setrlimit(resource.RLIMIT_NOFILE, (soft, hard))
        for fd in taken:
            os.close(fd)


@pytest.mark.parametrize("left_count", [0, 1, 2, 100])
@pytest.mark.parametrize("how", ["take", "hold"])
def test_with_few_descriptors_left_buffers_are_copied(
    directory: Path, arena: Arena, left_count: int, how: str
) -> None:
    copied = [only(arena.copy_in([c * 2 * MIB])) for c in (b"a", b"b", b"c")]
    read = getattr(Leases(directory), how)
    with files_left(left_count):
        views = own_views_of([read(each.ref) for each in copied], are_ours=False)
    del copied
    assert only(arena.copy_in([b"d" * 2 * MIB])).ref.segment < 3  # the copies hold nothing
    assert [bytes(view[-2:]) for view in views] == [b"aa", b"bb", b"cc"]


def test_a_buffer_is_read_if_the_descriptors_ran_out_after_it_had_arrived(
    directory: Path, arena: Arena
) -> None:
    buffer = Leases(directory).take(only(arena.copy_in([b"a" * 2 * MIB])).ref)
    with files_left(0):
        assert view_of(buffer) == own_views_of([buffer], are_ours=True)[0] == b"a" * 2 * MIB


def test_the_controller_learns_that_it_must_try_again(directory: Path, arena: Arena) -> None:
    copied = only(arena.copy_in([b"a" * 2 * MIB]))
    with files_left(0), pytest.raises(BlockingIOError):
        Leases(directory).hold(copied.ref)


def test_an_arena_leaves_descriptors_to_the_program(arena: Arena) -> None:
    with files_left(100):
        kept = [arena.copy_in([bytes(2 * MIB)]) for _ in range(3)]
    assert [isinstance(b[0], SharedBuffer) for b in kept] == [True, False, False]


def test_at_the_limit_buffers_stay_where_they_are_and_it_is_said_once(
    directory: Path, caplog: pytest.LogCaptureFixture
) -> None:
    arena = Arena(directory, ALICE, bytes_max=5 * MIB)
    with caplog.at_level(logging.WARNING):
        kept = [arena.copy_in([bytes(2 * MIB)]) for _ in range(4)]
    arena.close()
    shared = [isinstance(buffers[0], SharedBuffer) for buffers in kept]
    assert shared == [True, True, False, False]
    assert caplog.text.count("shared memory is at its limit") == 1


def test_room_for_another_size_is_made_by_what_is_idle(directory: Path) -> None:
    arena = Arena(directory, ALICE, bytes_max=5 * MIB)
    arena.copy_in([bytes(2 * MIB)])
    arena.copy_in([bytes(2 * MIB)])
    assert only(arena.copy_in([bytes(4 * MIB)])).nbytes == 4 * MIB
    arena.close()


def test_so_many_at_once_and_no_more_and_it_is_said(
    directory: Path,
    arena: Arena,
    monkeypatch: pytest.MonkeyPatch,
    caplog: pytest.LogCaptureFixture,
) -> None:
    monkeypatch.setattr("parallelz.transport.arena.SEGMENTS_COUNT_MAX", 2)
    with caplog.at_level(logging.WARNING):
        kept = [arena.copy_in([bytes(2 * MIB)]) for _ in range(3)]
    assert [isinstance(b[0], SharedBuffer) for b in kept] == [True, True, False]
    assert "in use at once" in caplog.text


def test_closing_waits_for_who_is_writing(
    directory: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    arena = Arena(directory, ALICE)
    is_writing, may_go_on = threading.Event(), threading.Event()
    write = os.pwrite

    def write_slowly(fd: int, data: bytes, offset: int) -> int:
        is_writing.set()
        assert may_go_on.wait(10)
        return write(fd, data, offset)

    monkeypatch.setattr("parallelz.transport.arena.write_at", write_slowly)
    with ThreadPoolExecutor(2) as threads:
        copying = threads.submit(arena.copy_in, [b"x" * 2 * MIB])
        assert is_writing.wait(10)
        closing = threads.submit(arena.close)
        with pytest.raises(TimeoutError):
            closing.result(0.05)
        may_go_on.set()
        copied = only(copying.result(10))
        closing.result(10)
    assert bytes(view_of(Leases(directory).take(copied.ref))[-1:]) == b"x"


def test_an_interrupt_before_writing_does_not_keep_it_from_closing(
    directory: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def interrupted(*_: object) -> None:
        raise KeyboardInterrupt

    arena = Arena(directory, ALICE)
    monkeypatch.setattr("parallelz.transport.arena._Segment.write", interrupted)
    with pytest.raises(KeyboardInterrupt):
        arena.copy_in([bytes(2 * MIB)])
    arena.close()


def test_a_destructor_that_sends_data_while_its_thread_does_so_uses_no_shared_memory(
    arena: Arena, monkeypatch: pytest.MonkeyPatch
) -> None:
    copied: list[object] = []

    def collect() -> None:
        copied.extend(arena.copy_in([bytes(2 * MIB)]))
        arena.tick(1e9)

    monkeypatch.setattr(arena, "_collect", collect)
    assert only(arena.copy_in([bytes(2 * MIB)])).nbytes == 2 * MIB
    assert copied == [bytes(2 * MIB)]


def test_a_full_file_system_is_no_failure(
    directory: Path, arena: Arena, monkeypatch: pytest.MonkeyPatch
) -> None:
    def fail(*args: object) -> int:
        raise OSError(28, "No space left on device")

    buffer = bytes(2 * MIB)
    with monkeypatch.context() as patch:
        patch.setattr("parallelz.transport.arena.write_at", fail)
        assert arena.copy_in([buffer]) == [buffer]
    assert files(directory) == []
    assert isinstance(arena.copy_in([buffer])[0], SharedBuffer)


@pytest.mark.parametrize("left_count", [0, 1])
def test_an_arena_that_could_not_be_opened_at_once_is_not_removed(
    directory: Path, arena: Arena, left_count: int
) -> None:
    buffer = bytes(2 * MIB)
    next_fd = os.dup(0)
    os.close(next_fd)
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (next_fd + left_count, hard))
    try:
        assert arena.copy_in([buffer]) == [buffer]
    finally:
        resource.setrlimit(resource.RLIMIT_NOFILE, (soft, hard))
    copied = only(arena.copy_in([buffer]))
    sweeper = Sweeper(directory)
    sweeper.sweep()
    sweeper.sweep()
    assert view_of(Leases(directory).take(copied.ref)) == buffer
    sweeper.close()


def test_a_file_that_somebody_removed_is_not_used_again(directory: Path, arena: Arena) -> None:
    arena.copy_in([bytes(2 * MIB)])
    (directory / ALICE / "0").unlink()
    copied = only(arena.copy_in([b"x" * 2 * MIB]))
    assert bytes(view_of(Leases(directory).take(copied.ref))[:1]) == b"x"


def test_a_file_that_somebody_removed_gets_no_more_items(directory: Path, arena: Arena) -> None:
    arena.pack([b"lost"])
    (directory / ALICE / "0").unlink()
    packed = only([arena.pack([b"later"])])
    assert view_of(Leases(directory).take(packed.ref)) == b"later"


def test_memory_goes_back_to_the_system_after_a_while(directory: Path, arena: Arena) -> None:
    buffer = only(arena.copy_in([bytes(2 * MIB)]))
    now_s = 1e9
    arena.tick(now_s)
    assert files(directory) == ["0"]
    del buffer
    arena.tick(now_s)
    assert files(directory) == []


def test_closing_leaves_only_what_somebody_reads(directory: Path) -> None:
    arena = Arena(directory, ALICE)
    unread, read = arena.copy_in([bytes(2 * MIB)]), arena.copy_in([bytes(3 * MIB)])
    kept = Leases(directory).hold(only(read).ref)
    del unread, read
    arena.close()
    assert files(directory) == ["1"]
    assert len(view_of(Leases(directory).take(kept.ref))) == 3 * MIB


def test_a_closed_pool_shares_nothing(directory: Path) -> None:
    arena = Arena(directory, ALICE)
    arena.close()
    arena.close()
    buffer = bytes(2 * MIB)
    assert arena.copy_in([buffer]) == [buffer]


# -- what is left by the dead -------------------------------------------------------------

OWNER = """
import sys
import tempfile
from pathlib import Path
from parallelz.transport.arena import Arena
copied = Arena(Path(sys.argv[1]), "dead").copy_in([b"x" * 2 * 2**20, b"y" * 2 * 2**20])
more = Arena(Path(sys.argv[1]), "dead2").copy_in([b"z" * 2 * 2**20])
print(*(n for each in copied for n in (each.ref.segment, each.ref.offset)), flush=True)
sys.stdin.read()
"""


@pytest.fixture
def owner(directory: Path) -> Iterator[subprocess.Popen[str]]:
    """Run a process that has two arenas."""
    process = subprocess.Popen(
        [sys.executable, "-c", OWNER, str(directory)],
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        text=True,
    )
    assert process.stdout is not None
    with process:
        try:
            assert process.stdout.readline().split()[0] == "0"
            yield process
        finally:
            process.kill()


def test_the_pools_of_the_living_are_left(
    directory: Path, owner: subprocess.Popen[str]
) -> None:
    sweeper = Sweeper(directory)
    sweeper.sweep()
    sweeper.sweep()
    assert files(directory) == ["0", "0"]
    sweeper.close()
    assert not directory.exists()


def test_the_pools_of_the_dead_are_removed_but_for_what_is_read(
    directory: Path, owner: subprocess.Popen[str]
) -> None:
    sweeper = Sweeper(directory)
    ref = SharedRef("dead", 0, 1, os.sysconf("SC_PAGESIZE"), 2 * MIB)
    held: Buffer | None = Leases(directory).hold(ref)
    owner.kill()
    owner.wait()
    sweeper.sweep(lambda name: True)  # its connection is still open
    sweeper.sweep()
    assert files(directory) == ["0", "0"]  # its last words may be on their way
    sweeper.sweep()
    assert files(directory) == ["0"]
    read = view_of(Leases(directory).take(ref))
    assert held is not None
    held = None
    sweeper.sweep()
    assert files(directory) == ["0"]
    assert bytes(read[:2]) == b"xx"
    del read
    sweeper.sweep()
    assert list(directory.iterdir()) == []
    sweeper.close()


def test_a_new_cluster_removes_old_ones_all_of_which_are_dead(
    directory: Path, owner: subprocess.Popen[str]
) -> None:
    young = directory.with_name("parallelz-young")
    make_directory(young)
    long_ago = directory.with_name("parallelz-long-ago")
    make_directory(long_ago)
    for path in (long_ago, directory):
        os.utime(path, (0, 0))
    Sweeper(directory.with_name("parallelz-new")).close()
    assert sorted(p.name for p in directory.parent.iterdir()) == [
        "parallelz-test",  # its owner lives
        "parallelz-young",
    ]


# -- where there is none ------------------------------------------------------------------


def test_a_directory_that_others_can_enter_is_not_used(tmp_path: Path) -> None:
    path = tmp_path / "open"
    path.mkdir(mode=0o755)
    assert not is_usable(path)
    assert not is_usable(tmp_path / "missing")
    link = tmp_path / "link"
    make_directory(tmp_path / "mine")
    link.symlink_to(tmp_path / "mine")
    assert not is_usable(link)


def test_where_there_can_be_no_directory_nothing_is_shared(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "file").touch()
    assert not make_directory(tmp_path / "file" / "x")
    monkeypatch.setenv(SHARED_MEMORY_DIR_VARIABLE, str(tmp_path / "none"))
    info = new_secrets("", runtime_dir=tmp_path).infos["client"]
    assert info.shared_memory == ""
    assert directory_for(info) is None
