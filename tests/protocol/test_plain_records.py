"""Records that need no msgspec have the form in which histories and pickles hold them."""

import pickle

import msgspec

from parallelz.protocol.buffers import SharedRef
from parallelz.protocol.error_info import ErrorInfo

OLD_PICKLE = b"cparallelz.protocol.messages\nErrorInfo\n(VKeyError\nV7\nVtrace\nI2\nVx=1\ntR."


def test_they_are_encoded_as_arrays():
    for fields, kind in [
        (["KeyError", "7", "trace", 2, "x=1"], ErrorInfo),
        (["arena", 1, 2, 4096, 10], SharedRef),
    ]:
        data = msgspec.msgpack.encode(fields)
        assert msgspec.msgpack.encode(kind(*fields)) == data
        assert type(found := msgspec.msgpack.decode(data, type=kind)) is kind
        assert [*found] == fields


def test_an_error_from_before_its_last_fields_is_decoded():
    data = msgspec.msgpack.encode(["KeyError", "7", "trace"])
    assert msgspec.msgpack.decode(data, type=ErrorInfo) == ErrorInfo("KeyError", "7", "trace")


def test_an_error_is_unpickled_from_its_old_path():
    assert pickle.loads(OLD_PICKLE) == ErrorInfo("KeyError", "7", "trace", 2, "x=1")
