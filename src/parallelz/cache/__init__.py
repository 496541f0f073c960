"""The cache: a call with ``cache=`` runs only if no valid result is stored for it.

This package needs no cluster. A call takes these steps::

    serialize.fingerprints   computes the key, from the code, its data and the item
    lookup                   directs the next steps; `engines` has the engines' part of the key
    storage                  finds the folder of the function's version
    shelf                    finds the results under that key, in its `log_files`
    versions                 compares the versions of a function, as for ``accept=``
    entries                  checks that the files behind a result have not changed, with the
                             help of `files`, `folders` and `questions`
    watching/                records which files a task uses, and which of its requests fail
    on_threads/              notices caught errors and side effects, on threads only
    messages                 tells the user what was found, and why not more

`stored_items` keeps the items beside the results, as far as `map_items` allows, and
`task_times` how long they took. `stored_rows` makes a table of all three.
`described` and `configs` write ``more.json``. `edits` decides which results of another version
may be taken, and `takeover` links or copies its `logs`, all or none.

Read `entries` first. The cache's other parts stay outside, because imports point down:

* `client.cache` takes these steps for a cluster, and `parallel_map.cached` for the maps
  that need none.
* `serialize.fingerprints` has the keys. Saved maps and changes to modules need the same
  digests, and stored results name its modules.

Decisions:

* A file counts by a hash of its content. Databases and data beyond 4 GiB count by inode and
  time of change. Files of the system, of installed packages, and in their folders of `~/.cache`
  and `~/.config` are ignored.
* A string that names a path counts, too, because compiled code opens files unseen. All files of
  a named folder count, unless the task writes there, or is seen to read there and has no
  library that reads unseen, such as netCDF4. Listing a large folder is slow, so a map repeats
  that at intervals, not for each result.
* On threads, keys must cover objects that cannot be pickled. A web service's client counts by
  its class, version, address and headers, without its secrets, and a lock only by its type.
  `serialize.fingerprints.services` has the table of these clients.
* To see caught errors on threads, the cache listens to `sys.monitoring` from a map's first task
  that may use the network. If no tool id is free, such tasks are not stored.
* The number in `parallelz-cache-1` is the format's version. A release leaves the folders of
  other versions alone.
"""
