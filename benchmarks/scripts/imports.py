"""Fit small models on many workers, which all need large libraries."""

import time

import pandas as pd
from sklearn.linear_model import Ridge
from systems import workers


def slope(penalty: int) -> float:
    time.sleep(0.2)  # stands for work on a core of its own
    line = pd.DataFrame({"x": range(50), "y": range(50)})
    return Ridge(penalty).fit(line[["x"]], line["y"]).coef_[0]


if __name__ == "__main__":
    with workers(16) as parallel_map:
        print(f"{sum(parallel_map(slope, range(1, 129))):.5f}")
