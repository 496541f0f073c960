"""Option prices from a simulation, over a grid of strikes and volatilities.

A call option is the right to buy a share at a fixed price, the *strike*. The value of a
*European* call depends on the price of the share on the last day, that of an *Asian* call on
its mean price. The example estimates both by simulating many possible courses of the share. It
also computes how accurate each estimate is, its standard error.

The points of the grid do not depend on each other, so `parallelz.sweep` computes them. With
``seed``, each point has its own random numbers, which are the same on any number of engines.

For European calls there is an exact formula, that of Black and Scholes. The example checks that
the estimates agree with it, within their standard errors.
"""

from __future__ import annotations

import math
import sys
import time
from collections.abc import Sequence
from functools import partial
from statistics import NormalDist
from typing import NamedTuple

import common
import numpy as np
from matplotlib.axes import Axes
from matplotlib.figure import Figure

import parallelz

SPOT, RATE, YEARS, DAYS = 100.0, 0.05, 1.0, 260  # price today; interest; until the end
STRIKES, VOLATILITIES = (80.0, 120.0), (0.1, 0.45)
PATHS_AT_ONCE = 1_000  # as many as fit into the caches of a processor
ERRORS_MAX = 5.0  # standard errors; one estimate in two million is farther off by chance


class Market(NamedTuple):
    """What is the same for all options."""

    spot: float
    rate: float
    years: float
    days: int


class Estimate(NamedTuple):
    """Prices of two calls, and their standard errors."""

    european: float
    european_error: float
    asian: float
    asian_error: float


def main(argv: Sequence[str] | None = None) -> None:
    """Run the example."""
    parser = common.new_parser(__doc__)
    parser.add_argument(
        "--strikes", type=common.positive, default=11, help="how many strikes (default: 11)"
    )
    parser.add_argument(
        "--volatilities", type=common.positive, default=8, help="how many (default: 8)"
    )
    parser.add_argument(
        "--paths",
        type=common.positive,
        default=10_000,
        help="courses of the share that are simulated for each point (default: 10,000)",
    )
    parser.add_argument(
        "--seed", type=int, default=1, help="changes the random numbers (default: 1)"
    )
    args = parser.parse_args(argv)
    if args.paths < 2 or args.strikes < 2 or args.volatilities < 2:
        parser.error("--strikes, --volatilities and --paths must be 2 or more")

    strikes = np.linspace(*STRIKES, args.strikes)
    volatilities = np.linspace(*VOLATILITIES, args.volatilities)
    market = Market(SPOT, RATE, YEARS, DAYS)
    grid = {"volatility": volatilities, "strike": strikes}
    price_at = partial(price, market, args.paths)

    with common.placed(args):
        started_s = time.perf_counter()
        rows = parallelz.sweep(
            price_at, grid, seed=args.seed, n=args.engines, progress=sys.stderr.isatty()
        )
        parallel_s = time.perf_counter() - started_s

    started_s = time.perf_counter()
    for row in rows[:3]:
        price_at(row["strike"], row["volatility"])
    serial_s = (time.perf_counter() - started_s) / 3 * len(rows)

    for row in rows:
        row["exact"] = black_scholes(market, row["strike"], row["volatility"])
        row["off"] = (row["european"] - row["exact"]) / row["european_error"]
    off = [row["off"] for row in rows]
    worst = max(map(abs, off))
    common.check(f"a price is off by {worst:.1f} standard errors", worst < ERRORS_MAX)

    estimates = [[row[name] for name in Estimate._fields] for row in rows]
    shape = (len(volatilities), len(strikes))
    common.save(
        draw(strikes, volatilities, np.reshape(estimates, (*shape, 4)), np.reshape(off, shape)),
        args.output,
        "option_prices.png",
    )
    middle = volatilities[len(volatilities) // 2]
    common.print_table(
        ("strike", "Black-Scholes", "European", "error", "off", "Asian", "error"),
        [
            (
                f"{row['strike']:.1f}",
                f"{row['exact']:.3f}",
                f"{row['european']:.3f}",
                f"{row['european_error']:.3f}",
                f"{row['off']:+.2f}",
                f"{row['asian']:.3f}",
                f"{row['asian_error']:.3f}",
            )
            for row in rows
            if row["volatility"] == middle
        ],
    )
    print(f"\nThe table is for a volatility of {middle:.2f}.")
    print(
        f"Of all {len(rows)} European prices, the worst is off by {worst:.2f} standard errors."
    )
    print(
        f"The sweep took {parallel_s:.2f} s. One process would take about"
        f" {serial_s:.2f} s, {serial_s / parallel_s:.2f} times as long."
    )


def price(market: Market, path_count: int, strike: float, volatility: float) -> Estimate:
    """Return the price of a European call, its standard error, and both for an Asian call."""
    spot, rate, years, day_count = market
    random = parallelz.rng()
    day = years / day_count
    drift = (rate - volatility**2 / 2) * day
    european, asian = [], []
    for start in range(0, path_count, PATHS_AT_ONCE):
        shape = (min(PATHS_AT_ONCE, path_count - start), day_count)
        steps = drift + volatility * math.sqrt(day) * random.standard_normal(shape)
        shares = spot * np.exp(np.cumsum(steps, axis=1))
        european.append(np.maximum(shares[:, -1] - strike, 0))
        asian.append(np.maximum(shares.mean(axis=1) - strike, 0))
    found: list[float] = []
    for worth in (np.concatenate(european), np.concatenate(asian)):
        today = math.exp(-rate * years) * worth  # money that comes later is worth less
        found += today.mean(), today.std(ddof=1) / math.sqrt(path_count)
    return Estimate(*found)


def black_scholes(market: Market, strike: float, volatility: float) -> float:
    """Return the exact price of a European call."""
    spread = volatility * math.sqrt(market.years)
    later = strike * math.exp(-market.rate * market.years)
    d = math.log(market.spot / later) / spread + spread / 2
    below = NormalDist().cdf
    return market.spot * below(d) - later * below(d - spread)


def draw(
    strikes: np.ndarray, volatilities: np.ndarray, prices: np.ndarray, off: np.ndarray
) -> Figure:
    """Draw the prices of both kinds of options, and the errors of the European ones."""
    figure = Figure(figsize=(15, 5), layout="constrained")
    x, y = np.meshgrid(strikes, volatilities)
    highest = prices[..., 0].max()
    for place, (column, name) in enumerate(((0, "European"), (2, "Asian")), 1):
        axes = figure.add_subplot(1, 3, place, projection="3d")
        axes.plot_surface(
            x, y, prices[..., column], cmap="viridis", vmin=0, vmax=highest, linewidth=0.2,
            edgecolor="white",
        )  # fmt: skip
        axes.set_zlim(0, highest)
        axes.locator_params(nbins=5)
        axes.set_xlabel("strike", labelpad=8)
        axes.set_ylabel("volatility per year", labelpad=8)
        axes.view_init(elev=24, azim=-55)
        axes.set_box_aspect(None, zoom=0.9)
        axes.set_title(f"price of the {name} call")
    _draw_off(figure.add_subplot(1, 3, 3), strikes, volatilities, off)
    return figure


def _draw_off(
    axes: Axes, strikes: np.ndarray, volatilities: np.ndarray, off: np.ndarray
) -> None:
    image = axes.pcolormesh(strikes, volatilities, off, cmap="RdBu_r", vmin=-3, vmax=3)
    axes.set_xlabel("strike")
    axes.set_ylabel("volatility per year")
    axes.set_title("European call, estimate minus exact price")
    figure = axes.figure
    figure.colorbar(image, ax=axes, label="standard errors", shrink=0.9)


if __name__ == "__main__":
    common.run(main)
