"""A program can use pyzmq in its own exit hooks."""

import subprocess
import sys

import pytest

pytestmark = pytest.mark.process

PROGRAM = """
import atexit, sys, zmq

context = zmq.Context()
sender, receiver = context.socket(zmq.PAIR), context.socket(zmq.PAIR)
receiver.bind("inproc://own")
sender.connect("inproc://own")

@atexit.register
def say_goodbye():
    sender.send(bytes(1_000_000), copy=False)
    print(len(receiver.recv()))
    context.destroy()

from msgspec.structs import replace
from parallelz import Client, Cluster

cluster = Cluster(n=1, profile_dir=sys.argv[1], store="none", controller_ip="127.0.0.1")
info = cluster.start_and_connect_sync().connection.info
far = Client(replace(info, host_id="far"))  # a fake of another host, so it uses pyzmq, too
assert far[0].apply_sync(len, bytes(1_000_000)) == 1_000_000
"""


def test_an_earlier_hook_sends_without_a_copy(tmp_path):
    command = [sys.executable, "-c", PROGRAM, tmp_path]
    done = subprocess.run(command, capture_output=True, text=True, timeout=120, check=False)
    assert (done.returncode, done.stdout) == (0, "1000000\n"), done.stderr
    assert "Traceback" not in done.stderr
