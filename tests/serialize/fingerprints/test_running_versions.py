"""A package's own `__version__` enters a key only if the package was upgraded meanwhile."""

import psutil

from parallelz.serialize.fingerprints.environment import versions_behind
from parallelz.serialize.fingerprints.values import plain_bytes


class Version(str):  # as torch has it
    __slots__ = ()


def test_the_name_of_a_build_is_no_upgrade(monkeypatch):
    installed = versions_behind("psutil")
    monkeypatch.setattr(psutil, "__version__", Version(f"{psutil.__version__}+cu130"))
    assert versions_behind("psutil") == installed


def test_an_upgrade_counts_as_plain_text(monkeypatch):
    monkeypatch.setattr(psutil, "__version__", Version("0.1+cu130"))
    assert plain_bytes(versions_behind("psutil")["psutil"]) == plain_bytes("0.1+cu130")
