"""A loop that was written for threads gets advice when it runs on processes."""

import ctypes.util
import os
import platform
import ssl
import subprocess
import sys
from functools import partial

import pytest

import parallelz

pytestmark = pytest.mark.process


@pytest.mark.parametrize("method", [parallelz.map, parallelz.imap])
def test_a_client_that_cannot_be_pickled_gets_one_note_on_threads(method):
    client = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    with pytest.raises(parallelz.SerializationError) as caught:
        list(method(partial(max, client), [1], n=1, progress=False))
    assert " ".join(caught.value.__notes__).count('context="threads"') == 1


API = """
import logging, threading
class Limiter:
    def __init__(self):
        self.lock, self.calls = threading.RLock(), 0
    def wait(self):
        with self.lock:
            self.calls += 1
    def ask(self, question):
        return self.wait() or question
class Speller:
    def __init__(self):
        self.guard = threading.Lock()
    def knows(self, word):
        return False
limiter, slots, log = Limiter(), threading.BoundedSemaphore(2), logging.getLogger()
"""

SCRIPT = """
import warnings, api, parallelz
from api import limiter, log, slots
speller = api.Speller()
def by_semaphore(x):
    with slots:
        return x
functions = [
    by_semaphore,
    lambda x: limiter.ask(x),
    lambda x: api.limiter.ask(x),
    limiter.ask,
    lambda x: log.info(x) or api.log.info(x) or speller.knows(x),
]
for f in functions:
    with warnings.catch_warnings(record=True, action="always") as caught:
        parallelz.map(f, range(2), n=2, progress=False)
    texts = [str(each.message) for each in caught]
    print([each.split("'")[1] for each in texts if "the lock" in each])
"""


@pytest.mark.linux(reason="only Linux forks the program")
def test_a_lock_that_tasks_use_gets_one_warning(tmp_path, back_end):
    (tmp_path / "api.py").write_text(API)
    (tmp_path / "job.py").write_text(SCRIPT)
    said = subprocess.check_output(
        [sys.executable, "job.py"], cwd=tmp_path, text=True, timeout=120
    )
    assert said.split() == ["['slots']", "['limiter']", "['api.limiter']", "['self']", "[]"]


def test_asking_about_the_system_does_not_keep_a_result_from_the_cache(tmp_path):
    def ask(_):
        platform.uname_result(*"abcde").processor  # noqa: B018 - this runs `uname -p`
        ctypes.util.find_library("m")
        return os.urandom(8)

    first, second = (parallelz.map(ask, [0], cache=tmp_path, progress=False) for _ in range(2))
    assert first == second


@pytest.mark.parametrize(
    ("keyword", "advice"),
    [
        ("maxtasksperchild", "fresh workers"),
        ("max_tasks_per_child", "fresh workers"),
        ("total", "counts the items itself"),
        ("prefer", 'context="threads"'),
        ("threads", 'context="threads"'),
    ],
)
def test_keywords_of_other_libraries_get_advice(keyword, advice):
    with pytest.raises(TypeError, match=advice):
        parallelz.map(abs, [1], **{keyword: 1})
