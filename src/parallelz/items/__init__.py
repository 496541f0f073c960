"""The input of a map: checks it, reads it, and cuts it into chunks.

`arguments` warns of a call that would drop items or keywords. `partition` reads the sequences
and cuts them into chunks or parts, and `parts` joins parts again. `spare_items` says how far a
lazy map may read ahead.

Bare forks inherit the items, so their chunk is only a range of numbers
(`parallel_map.bare.job`). A lazy map cuts its chunks as it reads (`parallel_map.window` and
`client.maps.imap`).

This package may import `serialize` and the layers below it, but no client, engine or transport.
Its invariants:

* A map gets the items of the plain loop, in the same order, on each back end.
* An iterator is read only once.
* A map ends with its shortest input. By default, it warns if known lengths differ.
"""
