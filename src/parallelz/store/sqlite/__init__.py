"""The default history: an SQLite file in the profile. Read `store` first.

The recorder, which runs at a lower priority than the engines, first appends records to a
journal. It turns them into rows when it is idle, or when many items wait (`store.folding`).

Items over 8 KiB stay in the files that the journal has written, and their rows refer to these
files (`item_files`). To keep the history within its size limit, the recorder removes the oldest
files. If only a few items of a file must stay, it first moves those to another file.
"""
