"""Tensors of torch arrive equal, and without the rest of their storage."""

import pytest

from parallelz.client.results.parts import cut, join
from parallelz.serialize import payload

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
