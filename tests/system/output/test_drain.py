"""The drain leaves the pipes of a running program alone."""

import os
import shutil
import subprocess
import time

import pytest

from parallelz.system.output.drain import Drain

pytestmark = [pytest.mark.process, pytest.mark.linux(reason="only Linux has a drain")]


@pytest.mark.skipif(not shutil.which("bash"), reason="needs bash")
def test_output_stays_although_the_site_sets_a_timeout_for_shells(monkeypatch):
    class WithBash(subprocess.Popen):  # which is /bin/sh on Red Hat
        def __init__(self, args, **options):
            super().__init__(args, executable=shutil.which("bash"), **options)

    monkeypatch.setattr(subprocess, "Popen", WithBash)
    monkeypatch.setenv("TMOUT", "0.01")
    reader, writer = os.pipe()
    drain = Drain([reader])
    try:
        os.write(writer, b"step 1")
        time.sleep(0.5)  # for a mistaken drain to take it
        os.write(writer, b", step 2")
        assert os.read(reader, 100) == b"step 1, step 2"
    finally:
        drain.close()
        os.close(reader)
        os.close(writer)


@pytest.mark.parametrize("path", ["", "/nowhere"])
def test_a_writer_goes_on_although_the_path_has_no_programs(monkeypatch, path):
    monkeypatch.setenv("PATH", path)
    reader, writer = os.pipe()
    drain = Drain([reader])
    os.close(reader)
    drain.close(reads=True)
    with open(writer, "wb") as pipe:
        assert pipe.write(bytes(1_000_000)) == 1_000_000  # more than a pipe holds
