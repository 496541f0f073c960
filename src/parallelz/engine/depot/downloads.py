"""The values that a depot is fetching, from other depots or through the controller."""

from __future__ import annotations

import heapq
import os
import time
from collections.abc import Callable

from parallelz.protocol.connection import ConnectionInfo
from parallelz.protocol.held import is_key
from parallelz.protocol.messages import Message
from parallelz.protocol.transfers import (
    NARROW_WINDOW_COUNT,
    WINDOW_COUNT,
    Download,
    FetchEnded,
    FetchValue,
    Obstacle,
    Piece,
)
from parallelz.transport.depot_sockets import Source
from parallelz.transport.value_files import PartialFile, ValueFiles

ACTIVE_COUNT_MAX = 4
IDLE_S = 30.0  # after which a connection without downloads is closed


class Fetching(Download):
    """A download into a file, which is created when its turn comes."""

    def __init__(self, order: FetchValue) -> None:
        super().__init__(order)
        self.file: PartialFile | None = None
        self.began_s = 0.0


class Downloads:
    """All downloads of a depot. The oldest orders go first, so depots cannot block each other.

    Attributes
    ----------
    by_key
        The unfinished downloads.
    sources
        The open connections, by URL.
    """

    def __init__(
        self, info: ConnectionInfo, files: ValueFiles, to_controller: Callable[[Message], None]
    ) -> None:
        self._info = info
        self._files = files
        self._to_controller = to_controller
        self.by_key: dict[str, Fetching] = {}
        self.sources: dict[str, Source] = {}
        self._active: list[Fetching] | None = []  # None: they must be chosen again

    def obey(self, order: FetchValue) -> None:
        """Begin a download, or continue it from another source."""
        if order.key in self.by_key:
            self.by_key[order.key].redirect(order)
        elif is_key(order.key):
            try:
                os.close(self._files.open(order.key))
                self._to_controller(FetchEnded(order.key, order.number))
            except OSError:
                self.by_key[order.key] = Fetching(order)
        self._active = None

    def cancel(self, key: str) -> None:
        """End a download, if there is one, and delete what has arrived."""
        download = self.by_key.pop(key, None)
        if download is not None:
            self._active = None
            if download.file is not None:
                self._files.abandon(download.file)

    def accept(self, piece: Piece) -> None:
        """Store a piece if it is the next one of its value."""
        download = self.by_key.get(piece.key)
        if download is None or download.file is None:
            return
        if download.is_denied(piece):
            if piece.number == download.order.number:
                self._pause(download, "missing", "")
            return
        try:
            if download.accept(piece):
                download.file.write(piece.offset, piece.data)
            if download.is_complete:
                download.file.complete()
        except OSError as error:
            self._refuse(download, error)
            return
        if download.is_complete:
            del self.by_key[piece.key]
            self._active = None
            seconds = time.monotonic() - download.began_s
            self._to_controller(FetchEnded(piece.key, download.order.number, seconds))

    def _pause(self, download: Fetching, obstacle: Obstacle, cause: str) -> None:
        """Report an obstacle, and ask for nothing until the next order."""
        order = download.order
        self._to_controller(FetchEnded(order.key, order.number, 0.0, obstacle, cause))
        download.redirect(FetchValue(order.key, order.nbytes, "", 0))
        self._active = None

    def _refuse(self, download: Fetching, error: OSError) -> None:
        self._pause(download, "full", error.strerror or str(error))
        self.cancel(download.order.key)

    def receive(self) -> None:
        """Store what other depots have sent."""
        for source in self.sources.values():
            for piece in source.receive():
                self.accept(piece)

    def ask(self, now_s: float) -> None:
        """Ask for the next pieces, and give up sources that do not answer."""
        while self._active is None:
            ordered = (each for each in self.by_key.values() if each.order.number)
            active = heapq.nsmallest(ACTIVE_COUNT_MAX, ordered, lambda each: each.order.number)
            self._active = active
            for download in active:
                self._begin(download, now_s)
        self._check_sources(self._active, now_s)
        for download in self._active or ():
            url = download.order.url
            if url and url not in self.sources:
                self.sources[url] = Source(self._info, url)
            count = NARROW_WINDOW_COUNT if download.order.is_second else WINDOW_COUNT
            for question in download.questions(count):
                (self.sources[url].send if url else self._to_controller)(question)

    def _begin(self, download: Fetching, now_s: float) -> None:
        if download.file is None:
            download.began_s = now_s
            try:
                download.file = self._files.create(download.order.key, download.order.nbytes)
            except OSError as error:
                self._refuse(download, error)

    def _check_sources(self, active: list[Fetching], now_s: float) -> None:
        timeout_s = self._info.heartbeat.timeout_s
        for url, source in list(self.sources.items()):
            if not any(each.order.url == url and each.is_waiting for each in active):
                source.asked_s = now_s  # its silence so far means nothing
                if now_s >= source.heard_s + IDLE_S and not self.by_key:
                    self.sources.pop(url).close()
                continue
            if now_s < max(source.heard_s, source.asked_s) + timeout_s or source.has_news():
                continue
            readers = [each for each in self.by_key.values() if each.order.url == url]
            self.sources.pop(url).close()
            cause = f"{url} did not answer in {timeout_s:g} s"
            for download in readers:
                if source.has_answered:  # a broken connection may have lost the questions
                    download.redirect(download.order)
                else:
                    self._pause(download, "unreachable", cause)

    def close(self) -> None:
        """End all downloads and connections."""
        for key in list(self.by_key):
            self.cancel(key)
        while self.sources:
            self.sources.popitem()[1].close()
