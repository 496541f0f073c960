"""Takes a pickle apart without running it, and writes a new one from some of its objects.

A pickle cannot simply be cut, because later objects refer to strings and classes that first
occur inside earlier ones.
"""

from __future__ import annotations

import pickle
import pickletools
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from itertools import pairwise
from typing import Any

_UPDATES = frozenset(["APPEND", "APPENDS", "SETITEM", "SETITEMS", "ADDITEMS", "BUILD"])


@dataclass(eq=False, slots=True, repr=False)
class Node:
    """One object in a parsed pickle: the instruction that makes it, with its operands.

    `updates` are the later instructions that add the object's items or set its state.
    """

    opcode: str
    code: bytes  # the instruction as it is in the pickle
    value: Any = None  # of a number or a string; for a buffer, its index
    operands: Sequence[Node] = ()
    has_mark: bool = False  # before its operands
    updates: list[Node] = field(default_factory=list)  # add its items, or set its state

    @property
    def name(self) -> str:
        """The qualified name of the function or class that this pickle node imports, or ""."""
        if self.opcode == "STACK_GLOBAL":
            return str(self.operands[1].value)
        return str(self.value).partition(" ")[2] if self.opcode == "GLOBAL" else ""

    @property
    def call(self) -> tuple[str, Sequence[Node]]:
        """The name and the argument nodes of the function that unpickling would call here.

        It is ``("", ())`` unless a REDUCE instruction makes this object.
        """
        if self.opcode != "REDUCE":
            return "", ()
        return self.operands[0].name, self.operands[1].operands

    @property
    def items(self) -> list[Node]:
        """The nodes of the items of a pickled tuple, list or set, or of a dictionary's keys."""
        return self._contents()[:: 2 if self.opcode == "EMPTY_DICT" else 1]

    @property
    def entries(self) -> dict[str, Node]:
        """The nodes of the values of a pickled dictionary, by its keys, which are strings."""
        flat = self._contents()
        return {key.value: each for key, each in zip(flat[::2], flat[1::2], strict=True)}

    @property
    def state(self) -> Node | None:
        """The node of the state that a pickle gives this object with a setter function.

        That function is the last item of a reduce tuple. For a stored class, the state has its
        attributes and methods. It is None if no such call has been parsed.
        """
        setters = (each.operands[0] for each in self.updates if each.opcode == "POP")
        return next((each.call[1][1] for each in setters), None)

    def _contents(self) -> list[Node]:
        return [*self.operands, *(each for step in self.updates for each in step.operands)]


class PickleGraph:
    """Parses a pickle into a graph of its objects, without running any of its code.

    The pickle is parsed only as far as necessary.

    Attributes
    ----------
    progress
        Yields the result of each call, and again when a state setter has completed it.
    """

    def __init__(self, pickled: bytes, buffers: Sequence[memoryview]) -> None:
        self._buffers = buffers
        self._stack: list[Node] = []
        self.progress = self._parse(pickled)

    def roots(self) -> list[Node]:
        """Parse the rest of the pickle, and return the nodes that it leaves on its stack.

        The last one is the object that unpickling would return.
        """
        for _ in self.progress:
            pass
        return self._stack

    def _parse(self, pickled: bytes) -> Iterator[Node]:
        stack, marks, memo = self._stack, list[int](), dict[int, Node]()
        for opcode, node in _instructions(pickled):
            if opcode.name == "MARK":
                marks.append(len(stack))
            elif opcode.name == "MEMOIZE":
                memo[len(memo)] = stack[-1]
            elif opcode.name.endswith("PUT"):
                memo[node.value] = stack[-1]
            elif opcode.name.endswith("GET"):
                stack.append(memo[node.value])
            else:
                count = len(opcode.stack_before) - (opcode.name in _UPDATES)
                node.has_mark = pickletools.markobject in opcode.stack_before
                start = marks.pop() if node.has_mark else len(stack) - count
                node.operands, stack[start:] = stack[start:], []
                if opcode.name in _UPDATES:
                    stack[-1].updates.append(node)
                elif stack and _sets_state(node, stack[-1]):
                    stack[-1].updates.append(node)
                    yield stack[-1]
                elif opcode.stack_after:
                    stack.append(node)
                    if opcode.name == "REDUCE":
                        yield node

    def write(
        self, roots: Iterable[Node], persistent_ids: Mapping[Node, str]
    ) -> tuple[bytes, list[memoryview]]:
        """Return a pickle with these objects and all that they need, and its buffers.

        The objects in `persistent_ids` are left to the unpickler's ``persistent_load``.
        """
        stream, buffers = bytearray(b"\x80\x05"), list[memoryview]()
        memo: dict[Node, bytes] = {}

        def instruction(node: Node) -> None:
            stream.extend(pickle.MARK if node.has_mark else b"")
            for each in node.operands:
                save(each)
            stream.extend(node.code)
            if node.opcode == "NEXT_BUFFER":
                buffers.append(self._buffers[node.value])

        def save(node: Node) -> None:
            if node in persistent_ids:
                stream.extend(pickle.PERSID + persistent_ids[node].encode() + b"\n")
            elif node in memo:
                stream.extend(pickle.LONG_BINGET + memo[node])
            else:
                instruction(node)
                if node in memo:  # its operands refer to it, so they have created it
                    stream.extend(pickle.POP + pickle.LONG_BINGET + memo[node])
                    return
                memo[node] = len(memo).to_bytes(4, "little")
                stream.extend(pickle.LONG_BINPUT + memo[node])
                for each in node.updates:
                    instruction(each)

        for root in roots:
            save(root)
        return bytes(stream + pickle.STOP), buffers


def _instructions(pickled: bytes) -> Iterator[tuple[pickletools.OpcodeInfo, Node]]:
    """Yield the opcode and a new `Node` for each instruction of a pickle but the final STOP.

    Each node has its instruction's bytes, so that it can be written again; the caller fills in
    its operands.
    """
    buffer_count = 0
    for (opcode, value, start), (_, _, end) in pairwise(pickletools.genops(pickled)):
        node = Node(opcode.name, pickled[start:end], value)
        if opcode.name == "NEXT_BUFFER":
            node.value, buffer_count = buffer_count, buffer_count + 1
        yield opcode, node


def _sets_state(node: Node, target: Node) -> bool:
    """Return whether a pickle instruction ends a call of ``setter(target, state)``."""
    arguments = node.operands[0].call[1] if node.opcode == "POP" else ()
    return len(arguments) == 2 and arguments[0] is target
