"""Blur a stack of images again and again: 1.3 GB of arguments, and as much of results."""

import numpy as np
from scipy.ndimage import uniform_filter
from systems import workers


def blurred(image: np.ndarray) -> np.ndarray:
    return uniform_filter(image, size=5)


if __name__ == "__main__":
    with workers(2) as parallel_map:
        stack = list(np.random.default_rng(0).random((400, 256, 256)))
        for _ in range(6):
            stack = parallel_map(blurred, stack)
    print(f"{sum(image.trace() for image in stack):.5f}")
