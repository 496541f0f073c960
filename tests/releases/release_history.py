"""Describes what a cluster finds in a stored history, as plain data.

A release runs this on its own files, and the tests expect the same from today's code.
"""

from __future__ import annotations

import json
import pickle
import sys
import zlib
from pathlib import Path

import parallelz

WAIT_S = 60
KEYS = """msg_id client_uuid queue name label tags status submitted arrived started completed
    received engine_id engine_uuid host retries ename evalue traceback stdout stderr after
    follow payload_bytes data_bytes""".split()  # noqa: SIM905
# These depend on other tasks or on timing, or would not end.
NOT_RESUBMITTED = {
    "result as argument",
    "follow",
    "impossible",
    "running",
    "waiting",
    "aborted",
}


def described(value):
    """Return a form of a result or error that no wording or `repr` of ours affects."""
    if isinstance(value, LookupError):  # the history lacks the result
        return "LookupError"
    if isinstance(value, parallelz.RemoteError):
        return ["RemoteError", value.ename, value.evalue, isinstance(value, ValueError)]
    if isinstance(value, Exception):
        return type(value).__name__
    if isinstance(value, list | tuple):
        return [type(value).__name__, *map(described, value)]
    if isinstance(value, dict):
        return {key: described(each) for key, each in value.items()}
    if hasattr(value, "tolist"):
        return [type(value).__name__, str(getattr(value, "dtype", "")), short(value.tolist())]
    is_reply = type(value).__name__ == "ExecuteReply"  # the first release returned None
    return short(None if is_reply else value)


def short(value):
    text = repr(value)
    return text if len(text) < 200 else f"{text[:50]}... {zlib.crc32(text.encode())}"


def outcome(result):
    try:
        return described(result.get(WAIT_S))
    except Exception as error:  # noqa: BLE001
        return described(error)


def records_of(rc, ids):
    """Return the records of these tasks, without empty values."""
    records = rc.db_query({"msg_id": {"$in": ids}}, keys=KEYS)
    for record in records:
        if record["status"] == "lost":  # the reader has ended it, now and in its own words
            record.update(completed=None, received=None, evalue=None)
    return [
        {
            key: value.timestamp() if hasattr(value, "timestamp") else value
            for key, value in record.items()
            if value is not None
        }
        for record in records
    ]


def observe(rc, directory, ending, has_same_python):
    """Return what can be read and run again of the tasks of one run, by aspect and name."""
    written = json.loads((directory / f"tasks-{ending}.json").read_text())
    ids = written["ids"]
    seen = {f"records: {name}": records_of(rc, each) for name, each in ids.items()}
    for name, each in ids.items():
        if has_same_python or name not in written["with_bytecode"]:
            tasks = each[0] if len(each) == 1 else each
            seen[f"result: {name}"] = outcome(rc.get_result(tasks))
            if name not in NOT_RESUBMITTED:
                seen[f"resubmitted: {name}"] = outcome(rc.resubmit(tasks))
    cell = rc.get_result(ids["execute"][0])
    cell.get(WAIT_S)
    seen["output of a cell"] = [cell.stdout, cell.execute_result["data"]["text/plain"]]
    pickled = pickle.loads((directory / f"results-{ending}.pickle").read_bytes())
    seen["pickled: RemoteError"] = described(pickled.pop("RemoteError"))
    dependency = pickled.pop("Dependency")
    seen["pickled: Dependency"] = [sorted(dependency), dependency.all]
    seen["pickled: Reference"] = outcome(rc[0].apply_async(abs, pickled.pop("Reference")))
    for name, detached in pickled.items():
        seen[f"pickled: {name}"] = outcome(rc.get_result(detached))
    return seen


def observe_all(rc, directory, *, has_same_python=True):
    """Return the observations of all runs whose files are in this directory."""
    endings = sorted(
        file.stem.removeprefix("tasks-") for file in directory.glob("tasks-*.json")
    )
    return {
        f"{ending}, {aspect}": value
        for ending in endings
        for aspect, value in observe(rc, directory, ending, has_same_python).items()
    }


def main(store, file):
    with parallelz.Cluster(profile_dir="profile", store=store) as rc:
        seen = observe_all(rc, Path())
    Path(file).write_text(json.dumps(seen, indent=1))


if __name__ == "__main__":
    main(*sys.argv[1:])
