"""The keys of cached results: digests of everything that a call depends on.

The digest of a definition cannot serve as a key. It covers a pickle, which contains line
numbers, the order of sets and ids of one process, and lacks files and versions of packages.

A key may differ for equal calls, which only costs time. It must never be equal for calls with
different results, so anything that cannot be read raises `CannotCache`.

Read `calls` first. It uses `functions` for code, `values` for data, and `environment` for
installed packages. `late_modules` reads the modules that only tasks import. `assigned_settings`
and `native_inputs` find in the user's source what no pickle shows. Files are not in the key:
`uses` records their states, `agreement` has what engines report about them, and
`unseen_readers` the libraries that hide them. `live` has the further rules for maps on threads,
and `services` the table of clients.

No key contains the version of parallelz, or each upgrade would empty the users' caches. Some
keys of 0.6.0 did, so `surplus` rebuilds those keys to find their results.
"""
