"""Without socket files, as on Windows, peers reach the controller on loopback, with keys."""

import contextlib

import pytest
import zmq

from parallelz.protocol.connection import Heartbeat
from parallelz.system.files.descriptors import allow_open_files
from parallelz.transport import security
from parallelz.transport.endpoint import endpoint_for
from parallelz.transport.frames import read_monitor
from parallelz.transport.zmq_client import ZmqClient
from parallelz.transport.zmq_server import Router


@pytest.fixture(scope="module")
def directory(tmp_path_factory):
    return tmp_path_factory.mktemp("runtime")


@pytest.fixture(scope="module")
def secrets(directory):
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(security, "HAS_UNIX_SOCKETS", False)
        return security.new_secrets("", directory, heartbeat=Heartbeat(60, 60))


@pytest.fixture(scope="module")
def router(secrets):
    router = Router(secrets)
    yield router
    router.close(0)


def test_only_this_host_is_invited(secrets, directory):
    [url] = secrets.bind_urls
    assert url.startswith("tcp://127.0.0.1:")
    assert not secrets.infos["client"].tcp_urls
    assert security.runtime_dir_of(secrets) == directory
    assert endpoint_for(secrets.infos["engine"]).runtime_dir == directory


def test_the_two_links_of_seventy_engines_are_heard(secrets, router):
    allow_open_files(2048)
    with contextlib.ExitStack() as stack:
        for number in range(140):
            line = ZmqClient(endpoint_for(secrets.infos["engine"]))
            stack.callback(line.close, 0)
            line.send([b"%d" % number])
        roles = {}
        while len(roles) < 140:
            router.poll(1)
            router.broken_fds()
            roles |= {bytes(k.first): router.line_of(k).role for k in router.receive(100)}
    assert set(roles.values()) == {"engine"}


@pytest.mark.parametrize("has_key", [False, True])
def test_a_process_without_the_right_key_is_not_heard(secrets, router, has_key):
    public, secret = zmq.curve_keypair()
    endpoint = endpoint_for(secrets.infos["client"])._replace(
        public_key=public, secret_key=secret
    )
    line = ZmqClient(endpoint if has_key else endpoint._replace(server_key=None))
    try:
        line.send([b"hello"])
        _, monitor = line.pollables
        monitor.poll()
        assert next(read_monitor(monitor))[0] != zmq.EVENT_HANDSHAKE_SUCCEEDED
        assert not router.has_arrivals()
    finally:
        line.close(0)
