"""Finds out which files and packages the engines of a cached call have.

If they share this program's working directory, the client checks files itself, so a hit needs
no engine. Otherwise an engine checks them, in a thread beside its task.
"""

from __future__ import annotations

import contextlib
import itertools
import time
from collections.abc import Mapping, Sequence
from functools import partial
from itertools import batched
from pathlib import Path
from typing import Any

from parallelz.cache.files import Files
from parallelz.cache.questions import (
    Answers,
    Directories,
    Question,
    packed_questions,
    unpacked_answers,
)
from parallelz.client.cache.results import cache_use_of
from parallelz.client.engines import listed
from parallelz.client.results.async_result import AsyncResult
from parallelz.client.wire.connection import SLOW_S, Connection, Request
from parallelz.client.wire.outgoing.definitions import Fixed
from parallelz.errors import CannotCache, EngineError, RemoteError
from parallelz.ids import EngineId
from parallelz.protocol.messages import AskFiles
from parallelz.serialize.fingerprints.uses import working_directory
from parallelz.serialize.functions.definitions import named_definition
from parallelz.serialize.payload import PLAIN
from parallelz.system.output.safe_writes import write_safely
from parallelz.system.python.packages import package_listing, versions_in
from parallelz.transport.sockets import host_id
from parallelz.warning_categories import ClusterWarning

QUESTIONS_MAX = 5000  # in one message
PATIENCE_S = 1.0
"""Then another engine is asked, too, because a task may keep Python's threads from running."""


class EngineSurroundings:
    """Finds out which files and package versions the engines of a view see, for the cache.

    Attributes
    ----------
    cwd
        The directory in which the tasks' relative file names start.
    are_versions_assumed
        Whether no engine has reported its packages yet, so that this program's stand in.
    """

    def __init__(
        self, connection: Connection, targets: int | str | Sequence[int] | None, memory: Path
    ) -> None:
        self._connection, self._targets, self._memory = connection, targets, memory
        self._use = cache_use_of(connection)
        self.cwd = working_directory()
        versions = connection.definitions.versions
        if not versions.listings and versions.expects_others():
            self._wait_for_engine()
        self._remote = self._find_remote()
        if self._remote is not None:
            self.cwd = self._remote.cwd
        self.are_versions_assumed = not versions.listings and versions.expects_others() is None

    def files(self, *, waits_for_engine: bool = True) -> Files:
        """Return a new `Files`, with which the cache checks the files that engines see.

        If no engine is left to ask, it may wait for one only with `waits_for_engine`, and
        otherwise raises CannotCache.
        """
        if self._remote is None:
            return Files.local(self.cwd, self._memory)
        answer = partial(self._answers, self.cwd, waits_for_engine=waits_for_engine)
        return Files(self._remote, answer, is_remote=True)

    def versions(self) -> Mapping[str, str]:
        """Return the version of each package on the engines, by the package's name.

        If engines disagree, the value is a text such as "1.0 or 2.0". If there are no engines,
        use the versions of those that have left, or else those of this program.
        """
        known = self._connection.definitions.versions.listings.copy()
        listings = {known[each] for each in self._engine_ids() or known if each in known}
        tables = [*map(versions_in, listings or [package_listing()])]
        if len(tables) == 1:
            return tables[0]
        return {
            name: " or ".join(sorted({table[name] for table in tables if name in table}))
            for name in sorted({*itertools.chain(*tables)})
        }

    def _engine_ids(self) -> list[EngineId]:
        present = self._connection.ledger.engines
        return [each for each in listed(self._connection, self._targets) if each in present]

    def _find_remote(self) -> Directories | None:
        """Return the engines' directories if the cache must ask an engine to check files.

        Return None if the client can check the files itself.
        """
        engines, use = self._connection.ledger.engines, self._use
        hosts = {engines[each].peer.host_id for each in self._engine_ids() if each in engines}
        if host_id() in hosts or any((host, self.cwd) in use.sharing for host in hosts):
            return None
        if not (hosts or use.has_remote_files or self._connection.is_tunnelled):
            return None
        place, inode = self._answers(
            "", [("place",), ("inode", self.cwd)], waits_for_engine=True
        )
        if inode and inode == Answers(self.cwd).inode(self.cwd):
            use.sharing.update((host, self.cwd) for host in hosts)
            return None
        use.has_remote_files = True
        return Directories(*place)

    def _answers(
        self, cwd: str, questions: Sequence[Question], *, waits_for_engine: bool
    ) -> list[Any]:
        answers: list[Any] = []
        for some in batched(questions, QUESTIONS_MAX):
            while (data := self._first_reply(packed_questions(cwd, some))) is None:
                if not waits_for_engine or not isinstance(self._targets, str | None):
                    raise CannotCache("no engine is left to check the files")
                self._wait_for_engine()
            answers += unpacked_answers(data)
        return answers

    def _wait_for_engine(self) -> None:
        """Wait until there is an engine, by running an empty task.

        Unlike a plain wait, a task makes a cluster with `n_max` start an engine, and the user
        learns why it is waiting.
        """
        write_safely(
            "stderr",
            "The cache waits for an engine, to learn its packages and files. Your call is"
            " submitted only then, so keep this program running\n",
        )
        nothing = Fixed(named_definition("builtins", "int"))
        submission = self._connection.submit_task(nothing, (PLAIN, (), {}))
        AsyncResult(self._connection, submission, is_single=True).get_or_cancel()

    def _first_reply(self, questions: bytes) -> bytes | None:
        """Ask an engine about the files on its host, for the cache; return the reply.

        A task may keep an engine from answering. So after a growing pause, the encoded
        `questions` also go to the next engine, and the first reply wins. Return None if all
        engines have left.
        """
        connection, use, began_s = self._connection, self._use, time.monotonic()
        unasked = sorted(self._engine_ids(), key=lambda each: each == use.checking_engine)
        asked: dict[EngineId, Request] = {}
        try:
            while unasked or asked:
                if unasked:
                    engine_id = unasked.pop()
                    message = partial(AskFiles, engine_id=engine_id, questions=questions)
                    asked[engine_id] = connection.ask(message)
                waited_s = time.monotonic() - began_s
                if waited_s > SLOW_S:
                    use.warn_once(
                        "the cache is waiting for an engine to check files. They may be large,"
                        " or all engines are in long calls of libraries",
                        ClusterWarning,
                    )
                # The pauses double, so that few engines hash the same large file.
                connection.wait(
                    lambda: any(map(Request.is_answered, asked.values())), PATIENCE_S + waited_s
                )
                for engine_id in [each for each in asked if asked[each].is_answered()]:
                    with contextlib.suppress(EngineError, RemoteError):  # it has left
                        data: bytes = asked.pop(engine_id).take(bytes)
                        use.checking_engine = engine_id
                        return data
            return None
        finally:
            for request in asked.values():
                request.drop()
