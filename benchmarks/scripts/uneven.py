"""Balance many tasks on many workers. A task takes 20 ms on average, and a few far longer."""

import random
import time

from systems import workers


def simulate(case: dict[str, float]) -> dict[str, float]:
    time.sleep(case["duration_s"])  # stands for work on a core of its own
    return {"number": case["number"], "has_converged": True}


if __name__ == "__main__":
    with workers(48) as parallel_map:
        draw = random.Random(1).lognormvariate
        cases = [{"number": n, "duration_s": 0.02 * draw(-0.5, 1)} for n in range(10_000)]
        print(sum(outcome["number"] for outcome in parallel_map(simulate, cases)))
