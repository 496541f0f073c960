"""Cells and their results as a table, which both `sweep` and `Cache.rows` return.

::

    columns  holds the cells as one column for each axis
    values   which values an axis may have, and how rows show them
    rows     joins cells and results
"""
