"""Shares one login among all clients and clusters of a process, and repeats it if it breaks."""

from __future__ import annotations

import contextlib
import logging
import math
import threading
import time
from collections.abc import Iterator
from typing import Any, Self

import msgspec

from parallelz.errors import ClusterError
from parallelz.system.backoff import Backoff
from parallelz.system.processes.forks import disowned_by_forks
from parallelz.system.processes.prompts import can_prompt
from parallelz.transport.login.calls import Call, Reply, encode
from parallelz.transport.login.multiplexer import WAKE_PERIOD_S, Multiplexer, Stream
from parallelz.transport.login.process import NOTICE_S, LoginProcess, LoginRefused
from parallelz.transport.login.script import Site
from parallelz.transport.tunnel import PAUSE_FIRST_S, PAUSE_MAX_S, STEADY_S

logger = logging.getLogger(__name__)

RETRY_S = 30.0  # how long a call waits for the network to come back

_logins: list[_Login] = []


class Disconnected(ClusterError):
    """The error for an SSH login that has broken, for example because the network is down.

    Unlike after `LoginRefused`, a later attempt may succeed without the user's help.
    """


class _Login:
    """The SSH login to one host, which is repeated with backoff whenever it breaks."""

    def __init__(self, site: Site) -> None:
        self.site = site
        self.visits: set[Visit] = set()
        self._lock = threading.Lock()  # held while ssh logs in
        self._process: LoginProcess | None = None
        self._is_closed = False
        self._failure: ClusterError | None = None  # of the latest attempt
        self._backoff = Backoff(PAUSE_FIRST_S, PAUSE_MAX_S, STEADY_S)
        self._started_s = self._next_s = 0.0
        disowned_by_forks(self)

    def serves(self, site: Site) -> bool:
        return site.host == self.site.host and site.environment in (None, self.site.environment)

    def connect(self) -> Multiplexer:
        """Return the connection to the other host, logging in at once if there is none.

        Unlike `reconnect`, this ignores the backoff, because the user has asked for something.
        """
        with self._lock:
            return self._working() or self._log_in(may_prompt=can_prompt())

    def reconnect(self, *, is_background: bool) -> Multiplexer:
        """Return the connection to the other host, logging in again if the backoff is over.

        Otherwise raise `Disconnected` or `LoginRefused`. A caller with `is_background` does not
        repeat a login that was refused.
        """
        with self._lock:
            if (working := self._working()) is not None:
                return working
            earlier = self._failure
            is_refused = isinstance(earlier, LoginRefused)
            if not is_background if is_refused else time.monotonic() >= self._next_s:
                try:
                    return self._log_in(may_prompt=can_prompt(is_background=is_background))
                except ClusterError as error:
                    if is_background and str(error) != str(earlier) and not self._is_closed:
                        self._warn(error)
            kind = LoginRefused if isinstance(self._failure, LoginRefused) else Disconnected
            raise kind(str(self._failure or f"the connection to {self.site.host} broke"))

    def close(self) -> None:
        self._forget()
        if (process := self._process) is not None:
            process.close()

    def disown(self) -> None:
        self._forget()
        self._lock = threading.Lock()
        process, self._process = self._process, None
        if process is not None:
            process.disown()

    def _forget(self) -> None:
        self._is_closed = True
        with contextlib.suppress(ValueError):
            _logins.remove(self)

    def _working(self) -> Multiplexer | None:
        if self._is_closed:
            raise ClusterError(f"the login to {self.site.host} is closed")
        if self._process is None:
            return None
        if self._process.multiplexer.is_open:
            return self._process.multiplexer
        broken, self._process = self._process, None
        broken.close()
        self._pause(time.monotonic() - self._started_s)
        logger.warning(
            "The connection to %s broke; tasks go on there, and this program logs in again. %s",
            *(self.site.host, broken.last_words),
        )
        return None

    def _log_in(self, *, may_prompt: bool) -> Multiplexer:
        try:
            self._process = LoginProcess(self.site, may_prompt=may_prompt)
            self._process.wait_ready()
        except BaseException as error:
            failed, self._process = self._process, None
            if failed is not None:
                failed.close()
            self._failure = error if isinstance(error, ClusterError) else None
            self._pause(0.0)
            raise
        if self._is_closed:  # by another thread, just before ssh started
            self._process.close()
        self._failure, self._started_s = None, time.monotonic()
        return self._process.multiplexer

    def _pause(self, lasted_s: float) -> None:
        self._next_s = time.monotonic() + self._backoff.after(lasted_s)

    def _warn(self, error: ClusterError) -> None:
        advice = "This program keeps trying"
        if isinstance(error, LoginRefused):
            advice = (
                f"To log in again, call Client(host={self.site.host!r}); your earlier clients"
                " then go on, too. Interrupt a parallelz.map, and call it again"
            )
        logger.warning("%s. %s", error, advice)


class Visit:
    """Calls functions on another host through an SSH login, which it shares with others.

    The last visit that is closed logs out. Functions are named as ``module:name``. Their
    arguments and results are plain data, and their errors are raised here.

    Raises
    ------
    ClusterError
        If the login fails, or the environment there does not fit. The message has the remedy.
    """

    def __init__(self, site: Site) -> None:
        self.host = site.host
        self._is_slow = False  # whether the latest answer was late
        login = next((each for each in _logins.copy() if each.serves(site)), None)
        if login is None:
            _logins.append(login := _Login(site))
        self._login = login
        login.visits.add(self)
        try:
            login.connect()
        except BaseException:
            self.close()
            raise

    def call(self, function: str, *arguments: object) -> Any:  # noqa: ANN401
        """Call a function on the other host, and return its result.

        If the login breaks meanwhile, the function is called again.
        """
        give_up_s = None
        while True:
            try:
                with contextlib.closing(self._open(function, arguments)) as stream:
                    return self._answer(stream).result(self.host)
            except Disconnected:
                give_up_s = give_up_s or time.monotonic() + RETRY_S
                if time.monotonic() >= give_up_s:
                    raise
            time.sleep(WAKE_PERIOD_S)

    def items(self, function: str, *arguments: object) -> Iterator[Any]:
        """Run a generator function on the other host, and yield its items as they arrive.

        If the login breaks, raise `Disconnected`; unlike `call`, this does not start over.
        """
        with contextlib.closing(self._open(function, arguments)) as stream:
            while not (reply := self._next_reply(stream)).is_last:
                yield reply.value
            reply.result(self.host)

    def connect(self, function: str, *arguments: object) -> Stream:
        """Call a function on the other host that returns a socket; return a stream to it.

        This is for background threads, so it does not repeat a login that was refused.
        """
        stream = self._open(function, arguments, is_background=True)
        try:
            self._next_reply(stream).result(self.host)
        except BaseException:
            stream.close()
            raise
        return stream

    def close(self) -> None:
        """Stop using the shared SSH login, and log out if nobody else uses it.

        Calling this again does nothing.
        """
        if self in self._login.visits:
            self._login.visits.discard(self)
            if not self._login.visits:
                self._login.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *exc_info: object) -> None:
        self.close()

    def _open(
        self, function: str, arguments: tuple[object, ...], *, is_background: bool = False
    ) -> Stream:
        call = encode(Call(function, list(arguments)))
        return self._login.reconnect(is_background=is_background).open(call)

    def _answer(self, stream: Stream) -> Reply:
        """Wait for the reply on a stream, and log a warning if it is late.

        Several late replies in a row cause only one warning, because the network may be slow.
        """
        with contextlib.suppress(TimeoutError):
            reply = self._next_reply(stream, NOTICE_S)
            self._is_slow = False
            return reply
        if not self._is_slow:
            self._is_slow = True
            logger.warning("%s has not answered for %g s; still waiting", self.host, NOTICE_S)
        return self._next_reply(stream)

    def _next_reply(self, stream: Stream, timeout_s: float = math.inf) -> Reply:
        if not (message := stream.receive(timeout_s)):
            raise Disconnected(f"the connection to {self.host} broke")
        return msgspec.msgpack.decode(message, type=Reply)
