"""Noting a module sees the edits of its tensors, and changes nothing in torch."""

import subprocess
import sys

import pytest

from parallelz.system.imports.checksums import Checksum

pytestmark = pytest.mark.slow


@pytest.fixture
def torch():
    return pytest.importorskip("torch")


@pytest.mark.parametrize("is_parameter", [False, True])
def test_a_tensor_can_grow_after_it_was_read(torch, is_parameter):
    tensor = torch.zeros(4)
    if is_parameter:
        tensor = torch.nn.Parameter(tensor, requires_grad=False)
    assert Checksum(tensor).value is not None
    assert len(tensor.resize_(500)) == 500


def test_an_edit_counts_that_torch_does_not_count(torch):
    tensor = torch.zeros(4, requires_grad=True)
    before = Checksum(tensor).value
    assert Checksum(tensor).value == before
    tensor.data[0] = 1
    assert Checksum(tensor).value != before


@pytest.mark.parametrize("kind", ["bfloat16", "sparse", "conjugate", "wrapper"])
def test_an_edit_counts_in_a_tensor_that_is_no_plain_array(torch, kind):
    from torch.testing._internal.two_tensor import TwoTensor

    tensor = {
        "bfloat16": lambda: torch.ones(2, dtype=torch.bfloat16),
        "sparse": lambda: torch.ones(2).to_sparse(),
        "conjugate": lambda: torch.ones(2, dtype=torch.complex64).conj(),
        "wrapper": lambda: TwoTensor(torch.ones(2), torch.ones(2)),
    }[kind]()
    before = Checksum(tensor).value
    tensor.mul_(2)
    assert Checksum(tensor).value != before


@pytest.mark.posix(reason="needs symbolic links")
def test_torch_can_be_imported_as_the_users_code(torch, tmp_path):
    (tmp_path / "libs").mkdir()
    (tmp_path / "libs" / "torch").symlink_to(torch.__path__[0])
    source = (
        "import os, sys, parallelz\n"
        "sys.path.insert(0, 'libs')\n"
        "import torch\n"
        "assert torch.__file__.startswith(os.path.abspath('libs'))"
    )
    subprocess.run([sys.executable, "-c", source], cwd=tmp_path, check=True)
