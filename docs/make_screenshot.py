"""Make the README's picture of the dashboard, from a real run on four engines.

Run ``python docs/make_screenshot.py``. It takes about a minute, and needs Chromium and Pillow.
"""

from __future__ import annotations

import io
import sys
import tempfile
import time
from pathlib import Path

from PIL import Image

from parallelz import Cluster

DOCS = Path(__file__).parent
SIZE = (1400, 900)
FITTED_COUNT = 170  # the picture is taken when this many fits have finished


def load_tile(tile: int) -> None:
    """Stand for a task that mostly waits for a disk and fills memory."""
    globals().setdefault("tiles", []).append(b"x" * 2_000_000)
    time.sleep(0.25 + 0.05 * (tile % 7))


def fit_model(tile: int) -> None:
    """Stand for a task that computes, and sometimes fails."""
    until_s = time.monotonic() + 0.3 + 0.1 * (tile * 7 % 9)
    while time.monotonic() < until_s:
        sum(range(1000))
    if tile % 37 == 20:
        raise ValueError(f"the fit of tile {tile} did not converge")


def simulate(seed: int) -> None:
    """Stand for a long task."""
    time.sleep(9 + 4 * seed)


def save(picture: bytes) -> None:
    """Write the picture with 256 colours, which more than halves its size."""
    image = Image.open(io.BytesIO(picture)).convert("RGB")
    small = image.quantize(256, Image.Quantize.MAXCOVERAGE, dither=Image.Dither.NONE)
    small.save(DOCS / "dashboard.png", optimize=True)


def main() -> None:
    """Start the run, and take the picture while it is under way."""
    sys.path.insert(0, str(DOCS.parent / "tests" / "support"))
    from helpers_browser import opened_page

    with (
        tempfile.TemporaryDirectory() as directory,
        Cluster(n=4, profile_dir=Path(directory, "profile_default")) as rc,
        opened_page(rc.dashboard(0, browser=False).url, Path(directory, "browser")) as page,
    ):
        page.resize(*SIZE)
        page.wait_for_text("0 of 4")
        lv = rc.load_balanced_view()
        lv.map_sync(load_tile, range(120))
        lv.map_async(simulate, range(2))
        north = lv.map_async(fit_model, range(400), label="north", return_exceptions=True)
        south = lv.map_async(fit_model, range(400, 600), label="south", return_exceptions=True)
        while north.progress < FITTED_COUNT:
            north.wait(0.5)
        picture = page.picture()
        rc.cancel([north, south])
        north.get()
    save(picture)


if __name__ == "__main__":
    main()
