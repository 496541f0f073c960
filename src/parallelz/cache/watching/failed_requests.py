"""Notes the requests of a task that have failed, whatever its code or a library made of that.

An *outage* counts until the same address answers, whatever its query. A *refusal* counts only
if it is the task's last response, because logins and paywalls lead on to another address.

This module wraps the places where responses are made. Mocks and tracers replace the methods
that send requests, so a wrapper there would break them, or be removed with them.
"""

from __future__ import annotations

import functools
import sys
from collections.abc import Callable
from contextvars import ContextVar
from types import FrameType
from typing import Any
from urllib.parse import unquote, urlsplit

from parallelz.errors import is_parallelz_error
from parallelz.serialize.fingerprints.services import LIBRARIES
from parallelz.serialize.modules.user_modules import is_own
from parallelz.system.python import internals
from parallelz.system.python.after_import import call_after_import
from parallelz.system.signals.signal_errors import pass_on_signal_error

__tracebackhide__ = is_parallelz_error

_OUTAGES = frozenset([408, 429, *range(500, 600)])
_REFUSALS = frozenset([400, 401, 402, 403])  # other statuses, such as 404 and 409, are answers
_CLIENTS = frozenset(["parallelz", "httpcore", *LIBRARIES, *sys.stdlib_module_names])

Function = Callable[..., Any]


class Requests:
    """The failures among the requests of one task.

    With `only_own`, a failure counts only if the user's code has called the client.
    `has_any` says whether any request, also that of a library, has ended.
    """

    def __init__(self, *, only_own: bool = False) -> None:
        self.only_own = only_own
        self._outages: dict[str, str] = {}  # by address
        self._last = ""
        self.has_any = False
        self.outer = requests_of_task.get()  # of the outer task, if cached maps are nested

    @property
    def failure(self) -> str:
        """What has gone wrong, such as "received the status 503"; or ""."""
        # Copy them in one step, because requests that the task left running may change them.
        outages = [*self._outages.values()]
        return self._last or next(iter(outages), "")

    def note_status(self, status: int) -> None:
        has_failed = status in _OUTAGES or status in _REFUSALS
        self._last = f"received the status {status}" if has_failed else ""

    def note_response(self, url: object, status: int) -> None:
        """Without a `url`, the response may answer any earlier request."""
        self.note_status(status)
        if url is None:  # as from urllib3 1.26 under requests
            self._outages.clear()
        elif status in _OUTAGES:
            self._outages[_address_of(url)] = f"received the status {status}"
        else:
            self._outages.pop(_address_of(url), None)

    def note_no_response(self, url: object) -> None:
        self._outages[_address_of(url)] = "received no response"


def _address_of(url: object) -> str:
    return str(url).partition("?")[0]


requests_of_task: ContextVar[Requests | None] = ContextVar("requests_of_task", default=None)

unwatched: dict[str, str] = {}
"""Why we cannot see the failed requests of an imported library, by its name."""


def watch_requests() -> None:
    """Wrap the libraries that are imported, and the others when they are.

    Each map calls this again, because a mock may have hidden or removed a wrapper.
    """
    for package in internals.RESPONSE_MAKERS:
        call_after_import(package, functools.partial(_watch, package), now=True)


@functools.cache
def watch_urllib() -> None:
    """Wrap `urllib` in a worker process. On threads, `caught_errors` sees its errors."""
    call_after_import("urllib.request", _wrap_urllib, now=True)


def _wrap_urllib() -> None:
    opener = sys.modules["urllib.request"].OpenerDirector
    original = opener.open

    @functools.wraps(original)
    def open_noted(self: object, fullurl: Any, *args: Any, **kwargs: Any) -> object:  # noqa: ANN401
        url = getattr(fullurl, "full_url", fullurl)
        try:
            response = original(self, fullurl, *args, **kwargs)
        except OSError as error:
            if status := getattr(error, "code", None):
                _note(lambda requests: requests.note_response(url, status))
            elif str(url).startswith("http"):  # a missing local file is an answer
                _note(lambda requests: requests.note_no_response(url))
            raise
        _note(lambda requests: requests.note_response(url, 200))
        return response

    opener.open = open_noted


def _watch(package: str) -> None:
    if not hasattr(sys.modules.get(package), "__path__"):  # a stub, or a script of that name
        return
    if package == "httpx" and sys.modules[package] is sys.modules.get("httpx2"):
        return  # after `httpx2.alias_httpx()`; it is watched under its own name
    if missing := internals.wrap_response_makers(package, _WRAPPERS):
        unwatched[package] = f"it lacks {missing[0]}"
    else:
        unwatched.pop(package, None)


def _is_sent_by_user() -> bool:
    """Return whether the user's code has called the client that is at work.

    Other libraries look for updates, or fall back on their own files if there is no network.
    Their failures must not keep hours of computing out of the cache.
    """
    frame: FrameType | None = sys._getframe(1)
    while frame is not None:
        package = (name := str(frame.f_globals.get("__name__"))).partition(".")[0]
        if name == "__main__" or is_own(name):
            return True
        if package not in _CLIENTS:
            return False
        frame = frame.f_back
    return True


def _note(record: Callable[[Requests], None]) -> None:
    """Call `record` for each cached task that is running. It may read mocks."""
    requests = requests_of_task.get()
    while requests is not None:
        try:
            requests.has_any = True
            if not requests.only_own or _is_sent_by_user():
                record(requests)
        except Exception as error:  # noqa: BLE001 - the task must not get our errors
            pass_on_signal_error(error)
        requests = requests.outer


def _httpx_created(original: Function) -> Function:
    # This also sees the responses of mocks. A client sets the request later.
    def create(response: Any, /, *args: Any, **kwargs: Any) -> None:  # noqa: ANN401
        original(response, *args, **kwargs)
        _note(lambda requests: requests.note_status(response.status_code))

    return create


def _httpx_received(original: Function) -> Function:
    def set_request(response: Any, request: Any) -> None:  # noqa: ANN401
        original(response, request)
        # Only a client knows the address. litellm sets a made-up one, which never answers.
        if str(sys._getframe(1).f_globals.get("__name__")).startswith(("httpx.", "httpx2.")):
            _note(lambda requests: requests.note_response(request.url, response.status_code))

    return set_request


def _path_of(url: object) -> str:
    """urllib3 1.26 gives a response the whole address, but a retry only the quoted path."""
    return unquote(urlsplit(str(url)).path) or "/"


def _urllib3_created(original: Function) -> Function:
    def create(response: Any, /, *args: Any, **kwargs: Any) -> None:  # noqa: ANN401
        original(response, *args, **kwargs)
        url = kwargs.get("request_url")
        _note(lambda requests: requests.note_response(url and _path_of(url), response.status))

    return create


def _urllib3_failed(original: Function) -> Function:
    def increment(retry: object, /, *args: Any, **kwargs: Any) -> object:  # noqa: ANN401
        if kwargs.get("error") is not None:  # the arguments are the method and the URL
            _note(lambda requests: requests.note_no_response(_path_of(args[1])))
        return original(retry, *args, **kwargs)

    return increment


def _aiohttp_received(original: Function) -> Function:
    async def start(response: Any, /, *args: Any, **kwargs: Any) -> object:  # noqa: ANN401
        value = await original(response, *args, **kwargs)
        _note(lambda requests: requests.note_response(response.url, response.status))
        return value

    return start


_WRAPPERS = {
    "Response.__init__": _httpx_created,
    "Response.request": _httpx_received,
    "HTTPResponse.__init__": _urllib3_created,
    "Retry.increment": _urllib3_failed,
    "ClientResponse.start": _aiohttp_received,
}
