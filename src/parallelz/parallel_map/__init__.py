"""The front door: `parallelz.map` (`one_call`), `imap` (`lazy_call`) and `using`.

Both maps check a `map_call`. Its `destination` chooses one of the `providers` of its
`workers`. `map_errors` completes the exception that ends a map, and `finished` saves its
results. ``check=`` is `checking`, with `comparing`.
"""
