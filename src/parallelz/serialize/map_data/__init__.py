"""Brings the data of `parallelz.map` to its tasks without pickling it for each of them.

A *row* has the arguments of one item. The client replaces rows that workers have by their
numbers, and values that many rows share by placeholders; `client.maps.passing` decides that.
A record around a placeholder, such as an object that has it as an attribute, becomes a holder.
"""
