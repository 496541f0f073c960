"""A new release of parallelz, or of a package that only it needs, changes no key."""

from __future__ import annotations

import numpy as np
import pytest

import parallelz
from parallelz.serialize.fingerprints import functions
from parallelz.serialize.fingerprints.calls import CallKeys
from parallelz.serialize.fingerprints.functions import Fingerprint
from parallelz.serialize.fingerprints.surplus import may_be_same
from parallelz.serialize.fingerprints.values import ValueHasher
from parallelz.serialize.payload import PLAIN
from parallelz.serialize.reducers import arrays

DIGESTS_OF_0_6 = {
    "map": "ba7c8a35003a1bfb7baa53dc8a6e12f2",
    "imap": "d5115911e7148a1ade39af0648b4fe74",
    "using": "a9dadabdc744636ca52d5f9a489bc6f6",
    "finished_results": "dcd1f13f169c4c46d3e15e078869a280",
    "rng": "d39396fa954b04673a345b316e55c758",
    "cores": "76ae1120d031ea0732f4c5dc90e73e2d",
    "Cache": "4be539a866579d11017240e166048b1c",
    "Client": "ac9e7b32dbb48e82c2b7f105c80080ff",
    "Cluster": "f35c4a325d0aa374d7c0b4fbdab3691d",
    "Pool": "f0b81e5bcc28aaabcc732463358319f0",
    "_make_masked": "45788b3e5ac424ff33a3af71b303a60f",
    "_make_records": "1474ff199f771d70a7a53660fff91b2b",
    "_make_writable_numpy_array": "db52630f36669b66c59a0d24391b71dc",
}
"""Keys name our code by its module. After a move, add the old one to `_MODULES_IN_KEYS`."""

ITEMS = {
    "texts": np.array(["a", "b"]),
    "dates": np.array(["2020-01-01"], "M8[D]"),
    "masked": np.ma.masked_less([1, 2], 2),
    "records": np.zeros(1, "i4,f8").view(np.recarray),
}


@pytest.mark.parametrize("name", DIGESTS_OF_0_6)
def test_our_code_keeps_its_digest_and_brings_no_version(name):
    parts = Fingerprint(getattr(parallelz, name, None) or getattr(arrays, name)).parts
    assert parts["the function or its bound arguments"].hex() == DIGESTS_OF_0_6[name]
    assert [k for k in parts if k.startswith("the version")] == ["the version of Python"]


@pytest.mark.parametrize("name", ITEMS)
def test_only_the_version_of_numpy_is_in_the_key_of_an_array(name, monkeypatch):
    def key_with(**versions):
        monkeypatch.setattr(functions, "versions_behind", lambda k: {k: versions.get(k, "1")})
        return CallKeys(len, bool, {}).key_of((PLAIN, (ITEMS[name],), {}))[0]

    assert key_with() == key_with(parallelz="2") != key_with(numpy="2")


def test_a_stored_function_may_only_have_more_versions_if_parallelz_has_brought_them():
    now = {"the code of f": b"1"}
    with_ours = now | {"the version of parallelz": b"1", "the version of tqdm": b"1"}
    assert may_be_same(with_ours, now)
    assert not may_be_same(with_ours, {"the code of f": b"2"})
    assert not may_be_same(with_ours | {"the version of numba": b"1"}, now)
    assert not may_be_same(now | {"the version of tqdm": b"1"}, now)


def test_a_row_of_a_structured_array_keeps_the_digest_of_numpys_own_pickle():
    row = np.ones(1, "i4,f8")[0]

    class AsPickled:
        def __reduce__(self):
            return row.__reduce__()

    assert ValueHasher(str).digest(row, "") == ValueHasher(str).digest(AsPickled(), "")
