"""What all sidecars have in common: how they get their options, and how they answer."""

from __future__ import annotations

import os
import pickle
import sys
from typing import NamedTuple


class Given(NamedTuple):
    """The options that a sidecar gets from its nanny.

    Attributes
    ----------
    options
        The client's options, pickled.
    ip
        The address of this host in the network of the sidecars.
    memory_limit
        That of the engines, in bytes.
    directory
        For temporary files. The nanny removes it.
    socket_directory
        The same, or another one if its path is too long for Unix sockets below it.
    """

    options: bytes
    ip: str
    memory_limit: int | None
    directory: str
    socket_directory: str


_answers: list[int] = []  # the pipe to the nanny


def read_given() -> Given:
    """Read the options that the nanny has written to standard input.

    It stays open until the sidecar must end, also if the nanny is killed. What the library
    prints goes to the log.
    """
    _answers.append(os.dup(1))
    os.dup2(2, 1)
    given: Given = pickle.load(sys.stdin.buffer)
    return given


def answer(address: str, error: str = "") -> None:
    """Tell the nanny the address of this sidecar, or why there is none."""
    for pipe in _answers:
        os.write(pipe, f"{address} {' '.join(error.split())}\n".encode())
        os.close(pipe)
    _answers.clear()
