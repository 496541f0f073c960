"""The cache: a call with ``cache=`` runs only if no valid result is stored for it.

This package needs no cluster. A call takes these steps::

    serialize.fingerprints   computes the key, from the code, its data and the item
    storage                  finds the folder of the function's version
    shelf                    finds the results that are stored there under that key
    versions                 compares the versions of a function, as for ``accept=``
    entries                  checks that the files behind a result have not changed, with the
                             help of `files`, `folders` and `questions`
    watching/                records which files a task uses, and which of its requests fail
    on_threads/              notices caught errors and side effects, on threads only
    messages                 tells the user what was found, and why not more

`stored_items` keeps the items beside the results, and `stored_rows` makes a table of both.

Read `entries` first. The cache's other parts stay outside, because imports point down:

* `client.cache` takes these steps for a cluster, and `parallel_map.cached` for the maps
  that need none.
* `serialize.fingerprints` has the keys. Saved maps and changes to modules need the same
  digests, and stored results name its modules.
"""
