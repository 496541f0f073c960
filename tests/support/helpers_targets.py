"""Lays out packages as ``pip install --target`` does."""

import csv
import os


def install(target, name, files, *, size=10):
    """Write files with their texts, and a record that says that each has `size` bytes."""
    about = target / f"{name}-1.0.dist-info"
    about.mkdir(parents=True)
    (about / "METADATA").write_text(f"Name: {name}\nVersion: 1.0\n")
    for file, text in files.items():
        (target / file).parent.mkdir(parents=True, exist_ok=True)
        (target / file).write_text(text)
    with (about / "RECORD").open("w", newline="") as record:
        rows = [(file, "sha256=abc", size) for file in files]
        csv.writer(record).writerows([*rows, (f"{about.name}/RECORD", "", "")])
    # pip takes longer than a tick of the file system's clock.
    later_s = target.stat().st_mtime + len(os.listdir(target))
    os.utime(target, (later_s, later_s))
