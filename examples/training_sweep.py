"""A sweep over small trainings with torch, on the GPU if there is one, and else on the CPU.

The second sweep has a larger grid, and trains only the new networks. One network is then
trained again on its own, which gives the same numbers.
"""

from __future__ import annotations

import argparse
import math
import time
from collections.abc import Sequence
from functools import partial
from tempfile import TemporaryDirectory

import common
import torch
from torch import nn

import parallelz


def train(rate: float, width: int, steps: int) -> dict[str, float]:
    """Teach a network a wave, and return its mean squared error."""
    device = "cuda" if torch.cuda.is_available() else "cpu"
    x = torch.linspace(-1, 1, 256, device=device)[:, None]
    y = torch.sin(math.tau * x)
    model = nn.Sequential(nn.Linear(1, width), nn.Tanh(), nn.Linear(width, 1)).to(device)
    optimizer = torch.optim.Adam(model.parameters(), rate)
    for _ in range(steps):
        optimizer.zero_grad()
        loss = nn.functional.mse_loss(model(x), y)
        loss.backward()
        optimizer.step()
    return {"loss": loss.item()}  # a number, because a tensor would bring its device along


def main(argv: Sequence[str] | None = None) -> None:
    """Run the example."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument(
        "--steps", type=common.positive, default=1000, help="of each training (default: 1000)"
    )
    work = partial(train, steps=parser.parse_args(argv).steps)
    with TemporaryDirectory(prefix="parallelz-example-") as folder:
        for widths in ([8, 32], [8, 16, 32]):
            started_s = time.time()
            grid = {"rate": [0.003, 0.03], "width": widths}
            rows = parallelz.sweep(work, grid, seed=1, cache=folder)
            print(f"A sweep of {len(rows)} networks took {time.time() - started_s:.1f} s.")
    best = min(rows, key=lambda row: row["loss"])
    [again] = parallelz.sweep(work, {"rate": [best["rate"]], "width": [best["width"]]}, seed=1)
    is_same = math.isclose(again["loss"], best["loss"], rel_tol=0.01, abs_tol=1e-4)
    common.check("the best network learns the same again", is_same)
    common.print_table(
        ("rate", "width", "loss"), [(k["rate"], k["width"], f"{k['loss']:.4f}") for k in rows]
    )


if __name__ == "__main__":
    common.run(main)
