"""Look up words in a large global, which each worker needs."""

from systems import workers

VOCABULARY = {f"word{rank}": (rank, rank / 2) for rank in range(1_000_000)}


def total_rank(first: int) -> int:
    return sum(VOCABULARY[f"word{rank}"][0] for rank in range(first, first + 3000))


if __name__ == "__main__":
    with workers(2) as parallel_map:
        for _ in range(3):
            print(sum(parallel_map(total_rank, range(400))))
