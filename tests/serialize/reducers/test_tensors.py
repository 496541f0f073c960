"""Tensors of torch arrive equal, and without the rest of their storage."""

import copy
import io
import pickle
import warnings
from unittest.mock import patch

import pytest

from parallelz import CorrectnessWarning
from parallelz.items.parts import cut, join
from parallelz.serialize import payload
from parallelz.serialize.fingerprints.values import ValueHasher
from parallelz.serialize.reducers import tensors
from parallelz.system.imports.checksums import Checksum

torch = pytest.importorskip("torch")


def travel(value):
    data, buffers = payload.dump(value)
    return payload.load(data, [bytes(each) for each in buffers])


@pytest.mark.parametrize("columns", [4, 5000])
@pytest.mark.parametrize(
    "take",
    [
        lambda whole: whole,
        lambda whole: whole[1],
        lambda whole: whole[:, 1],
        lambda whole: whole[1, 1],
        lambda whole: whole[:0],
        lambda whole: whole.T,
        lambda whole: whole.bfloat16()[2:],
        lambda whole: (whole > 0.5)[1],
        lambda whole: (whole * 1j).conj()[1],
        lambda whole: whole.requires_grad_()[1],
        lambda whole: torch.nn.Parameter(whole[1]),
    ],
)
def test_a_part_of_a_tensor_arrives_alone(take, columns):
    sent = take(torch.rand(6, columns))
    arrived = travel(sent)
    assert torch.equal(arrived, sent)
    for name in ("__class__", "dtype", "requires_grad"):
        assert getattr(arrived, name) == getattr(sent, name)
    assert arrived.untyped_storage().nbytes() == sent.nbytes
    assert payload.dump(sent).equals(payload.dump(sent)) or not sent.nbytes


def test_tensors_keep_their_layout():
    expanded, transposed = torch.ones(1).expand(10**6), torch.rand(2, 3, 4).permute(2, 0, 1)
    assert payload.dump(expanded).nbytes < 1000
    assert travel(transposed).stride() == transposed.stride()
    assert travel(torch.eye(3).to_sparse()).is_sparse


@pytest.mark.slow
def test_a_model_that_arrives_with_its_optimizer_learns():
    model = torch.nn.Linear(100, 100)
    arrived, optimizer = travel((model, torch.optim.SGD(model.parameters(), lr=1.0)))
    arrived(torch.ones(100)).sum().backward()
    optimizer.step()
    assert torch.allclose(arrived.bias, model.bias - 1)


def test_parts_of_a_tensor_are_joined():
    whole = torch.rand(5, 2)
    assert torch.equal(join([whole[:3], whole[3:]]), whole)
    assert torch.equal(join([cut(whole, slice(n, None, 2)) for n in range(2)], "r"), whole)


# -- gradients ----------------------------------------------------------------------------


def returned(value):
    with patch.object(tensors, "is_on_engine", return_value=True):
        return travel(value)


def computed():
    return 2 * torch.ones(3, requires_grad=True)


def test_backward_warns_at_a_tensor_that_a_task_has_computed():
    loss = returned(computed()).sum()
    with pytest.warns(CorrectnessWarning, match="get no gradients"):
        loss.backward()


def test_other_uses_of_tensors_are_quiet():
    with warnings.catch_warnings(action="error"):
        travel(computed()).sum().backward()  # an item
        returned(torch.ones(3, requires_grad=True)).sum().backward()
        assert returned(computed().to_sparse()).to_dense().tolist() == [2, 2, 2]
        prediction = returned(computed())
        torch.save(prediction, io.BytesIO())
        copy.deepcopy(prediction).sum().backward()
        pickle.loads(pickle.dumps(prediction)).sum().backward()
        with torch.inference_mode():
            assert travel(prediction).tolist() == [2, 2, 2]


# -- cache keys ---------------------------------------------------------------------------


class Tagged(torch.Tensor):
    pass


def with_attribute(tensor):
    tensor.persistent = True  # as in an `nn.Buffer`
    return tensor


@pytest.mark.parametrize(
    "make",
    [
        lambda k: with_attribute(torch.full([3], k)),
        lambda k: torch.empty(0, k),
        lambda k: torch.tensor([k]).expand(5),
        lambda k: torch.full([3], k).as_subclass(Tagged),
        lambda k: torch.full([3], k).untyped_storage(),
    ],
)
def test_only_equal_tensors_have_equal_keys(make):
    values = [make(1), make(1), make(2)]  # at once, so that their addresses differ
    one, same, other = (ValueHasher(repr).digest(each, "the model") for each in values)
    assert one == same != other


def test_a_tensor_can_grow_after_its_storage_was_read_for_a_key():
    tensor = with_attribute(torch.ones(3))
    ValueHasher(repr).digest(tensor, "the model")
    assert len(tensor.resize_(100)) == 100


# -- in the user's modules ----------------------------------------------------------------


@pytest.mark.parametrize(
    ("make", "edit"),
    [
        (lambda: torch.tensor(1.0).bfloat16(), lambda tensor: tensor.mul_(2)),
        (lambda: torch.ones(3).to_sparse(), lambda tensor: tensor.mul_(2)),
        (lambda: torch.ones(3).bfloat16().to_sparse(), lambda tensor: tensor.mul_(2)),
        (lambda: torch.ones(3, device="meta"), lambda tensor: tensor.mul_(2)),  # as on a GPU
        (lambda: torch.ones(3), lambda tensor: tensor.requires_grad_()),
        (lambda: torch.eye(3), lambda tensor: tensor.t_()),
    ],
)
def test_only_an_edit_changes_the_checksum_of_a_tensor(make, edit):
    tensor = make()
    before = Checksum(tensor).value
    tensor.clone()
    assert Checksum(tensor).value == before
    edit(tensor)
    assert Checksum(tensor).value != before


def test_a_tensor_that_counts_no_changes_does_not_hide_its_neighbours():
    with torch.inference_mode():
        model = [torch.ones(3).to_sparse(), torch.ones(3).bfloat16(), torch.ones(3)]
        before = Checksum(model).value
        model[2].mul_(2)
    assert Checksum(model).value not in (before, None)


def test_a_tensor_of_bfloat16_can_grow_after_its_checksum():
    tensor = torch.zeros(4, dtype=torch.bfloat16)
    assert Checksum(tensor).value is not None
    assert len(tensor.resize_(64)) == 64
