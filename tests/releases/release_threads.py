"""Cached maps on threads, whose results users have paid for.

A release runs this first, and the tests run it again. It uses the folder ``cache``, and writes
``threads.json``. Changing a function changes its keys. It sends no request.
"""

import json
import platform
import sys
import uuid
from pathlib import Path

import httpx
import pydantic

import parallelz
from parallelz.serialize.fingerprints import functions

API_KEY = f"a-made-up-key-{uuid.uuid4().hex}"  # a new key must not change the cache's keys
MODEL = "small"

client = httpx.Client(
    base_url="http://localhost/v1",
    params={"version": "2"},
    # The last two would otherwise depend on the installed packages.
    headers={"Authorization": f"Bearer {API_KEY}", "User-Agent": "lab", "Accept-Encoding": ""},
)


class Source(pydantic.BaseModel):
    title: str
    year: int | None = None


class Answer(pydantic.BaseModel):
    """What the service is asked to return."""

    text: str = pydantic.Field(description="one sentence")
    sources: list[Source] = []


def with_client(question: str) -> tuple:
    """Return an answer, with a mark that is new if it was computed."""
    request = client.build_request("POST", "ask", json={"model": MODEL, "text": question})
    assert API_KEY in request.headers["Authorization"]
    return str(request.url), parallelz.rng().random(), uuid.uuid4().hex


def with_model(question: str) -> Answer:
    return Answer(text=repr(with_client(question)), sources=[Source(title=question)])


def results_of(function):
    options = {"context": "threads", "cache": "cache", "seed": 1, "progress": False}
    return repr(parallelz.map(function, ["why", "how"], **options))


if __name__ == "__main__":
    if sys.argv[1:]:  # the patch release of Python that wrote the cache, which is in each key
        recorded = sys.argv.pop()
        platform.python_version = lambda: recorded
    functions.versions_behind = lambda name: {name: "1"}  # these are in each key, too
    seen = {each.__name__: results_of(each) for each in (with_client, with_model)}
    seen |= {"python": platform.python_version(), "pydantic": pydantic.version.version_short()}
    Path("threads.json").write_text(json.dumps(seen, indent=1) + "\n")
