"""A lock is free after an interrupt, even if Python has skipped its ``__exit__``."""

import _thread

import pytest

from parallelz import Cache
from parallelz.system.python.internals import times_held
from parallelz.system.signals.lock_guard import LockGuard


class Interrupted(_thread.RLock):
    """A fake of Python 3.14, in which a signal arrives just after ``__enter__``."""

    def __enter__(self):
        self.acquire()
        raise KeyboardInterrupt


def test_only_the_skipped_release_is_made_up_for():
    lock = Interrupted()
    lock.acquire()
    with pytest.raises(KeyboardInterrupt), LockGuard(lock), lock:
        pass
    assert times_held(lock) == 1


def test_an_error_in_an_inner_block_leaves_the_lock_to_the_outer_one():
    lock = _thread.RLock()
    with lock:
        with pytest.raises(ZeroDivisionError), LockGuard(lock), lock:
            divmod(1, 0)
        assert times_held(lock) == 1


@pytest.mark.parametrize("use", [lambda k: k.refresh(), lambda k: k.find([bytes(16)])])
def test_an_interrupt_leaves_the_cache_open_to_the_next_map(tmp_path, use):
    shelf = Cache(tmp_path)._shelf("f", bytes(16))
    shelf._lock = lock = Interrupted()
    with pytest.raises(KeyboardInterrupt):
        use(shelf)
    assert times_held(lock) == 0
