"""The history of a cluster: records, the databases that store them, and queries.

Read `recorder` first. It receives each `record` and `query`, and works on a `Store`
(`interface`): `memory`, `sqlite` or `postgres`. `options.history` says which one a name means.

`saved_maps` is separate from the history, and has the format of `cache.log_files`.
"""
