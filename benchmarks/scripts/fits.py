"""Fit a decay to each of many noisy measurements: short tasks with small arrays."""

import numpy as np
from scipy.optimize import curve_fit
from systems import workers

TIMES = np.linspace(0, 5, 400)


def decay(times: np.ndarray, amplitude: float, rate: float) -> np.ndarray:
    return amplitude * np.exp(-rate * times)


def fitted(measured: np.ndarray) -> np.ndarray:
    parameters, _ = curve_fit(decay, TIMES, measured)
    return parameters


if __name__ == "__main__":
    with workers(2) as parallel_map:
        noise = np.random.default_rng(0).normal(0, 0.1, (8000, len(TIMES)))
        fits = parallel_map(fitted, list(decay(TIMES, 3, 1) + noise))
    print(len(fits), np.mean(fits, axis=0).round(5))
