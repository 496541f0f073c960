"""Random numbers in tasks, on all kinds of workers: ``seed=`` and `parallelz.rng`.

In the program, `streams` gives each call the index of its random stream. In the worker,
`seeding` seeds the generators of all libraries with it, and `seeded_data` fixes the order of
sets. Without a seed, `randomness` makes workers draw different numbers, and `draws` warns if
only the program has seeded a generator. The warnings that guess are in `pitfalls`.
"""
