"""The web application: the pages, and the JSON endpoints that they use."""

from __future__ import annotations

import mimetypes
from collections.abc import Callable
from pathlib import Path
from typing import Any

import msgspec
from starlette.applications import Starlette
from starlette.datastructures import Headers, MutableHeaders
from starlette.middleware import Middleware
from starlette.requests import Request
from starlette.responses import PlainTextResponse, Response
from starlette.routing import Mount, Route
from starlette.staticfiles import StaticFiles
from starlette.types import ASGIApp, Message, Receive, Scope, Send

from parallelz.client.performance.flame_graph import ZOOM
from parallelz.client.performance.heatmap import COLORS, FAILED_COLOR, OTHERS
from parallelz.client.performance.metrics import CONTENT_TYPE
from parallelz.client.performance.past_run import PastRun
from parallelz.client.performance.report import report_about
from parallelz.client.performance.trace import trace_of
from parallelz.dashboard import logs
from parallelz.dashboard.access import Access
from parallelz.dashboard.live_state import LiveState, WatchedCluster
from parallelz.dashboard.records import FAILURES_COUNT_MAX, FOUND_COUNT, Records
from parallelz.errors import ParallelzError, RemoteError
from parallelz.protocol.states import STATES

PAGES = Path(__file__).parent / "pages"
PROFILE_S = 5.0
LONG_S = 5.0  # tasks that run longer are compared with earlier ones
HEADERS = {
    "content-security-policy": (
        "default-src 'none'; script-src 'self'; img-src 'self' data:;"
        " style-src 'self' 'unsafe-inline';"  # of flame graphs, in a frame of their own
        " connect-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'self'"
    ),
    "cache-control": "no-cache",  # a newer version of parallelz brings newer pages
    "referrer-policy": "no-referrer",
    "x-content-type-options": "nosniff",
}


def make_app(cluster: WatchedCluster, watch: LiveState, access: Access) -> Starlette:
    """Return the dashboard's web application: its pages, JSON endpoints and metrics."""
    records = Records(cluster, watch)
    answers: dict[str, Callable[[Request], object]] = {
        "overview": lambda request: watch.state(),
        "usual": lambda request: _usual_durations(watch, records),
        "usage": lambda request: watch.usage(),
        "runs": lambda request: [run._asdict() for run in records.runs()],
        "stream": lambda request: _stream(request, records),
        "timeline": lambda request: trace_of(_past_run(request, records)).encode(),
        "report": lambda request: _report(request, records, watch),
        "search": lambda request: records.search(
            request.query_params.get("text", ""),
            request.query_params.get("status", "all"),
            _number(request, "run"),
            _number(request, "count") or FOUND_COUNT,
        ),
        "failures": lambda request: records.failures(_number(request, "run") or 0),
        "failed": lambda request: records.failed(
            _number(request, "run") or 0,
            request.query_params.get("group", ""),
            _number(request, "count") or FOUND_COUNT,
        ),
        "task": lambda request: records.task(
            request.query_params.get("id", ""), _number(request, "item")
        ),
        "stacks": lambda request: watch.running(
            _number(request, "engine") or 0, request.query_params.get("id", "")
        ),
        "profile": lambda request: watch.profile(_time(request, "seconds") or PROFILE_S),
        "logs": lambda request: logs.logs_of(cluster),
        "log": lambda request: logs.read_log(
            cluster, request.query_params.get("name", ""), _number(request, "after")
        ),
    }
    routes = [Route(f"/api/{name}", _answering(answer)) for name, answer in answers.items()]

    def token(request: Request) -> Response:
        return _json(access.exchange(request.headers.get("x-parallelz-code", "")))

    def metrics(request: Request) -> Response:
        if not access.admits_scraper(request.headers, request.query_params.get("token", "")):
            text = "Send the token of the dashboard as a bearer, or in the address: ?token=..."
            return PlainTextResponse(text, 401, {"www-authenticate": "Bearer"})
        return Response(watch.metrics(), media_type=CONTENT_TYPE)

    # The registry of Windows often has other types for these, which browsers then refuse.
    for ending, kind in (
        (".js", "text/javascript"),
        (".css", "text/css"),
        (".svg", "image/svg+xml"),
    ):
        mimetypes.add_type(kind, ending)
    pages = Mount("/", StaticFiles(directory=PAGES, html=True))
    return Starlette(
        routes=[
            *routes,
            Route("/token", token),
            Route("/metrics", metrics),
            Route("/shared.js", _shared),
            pages,
        ],
        middleware=[Middleware(_Gate, access=access)],
    )


def _shared(request: Request) -> Response:
    """Serve a JavaScript module with the states, colors and zoom code of flame graphs.

    It is generated from Python's constants, so that the dashboard looks like reports and
    notebooks.
    """
    values = {
        "STATES": STATES,
        "COLORS": COLORS,
        "OTHERS": OTHERS,
        "FAILED_COLOR": FAILED_COLOR,
        "FAILURES_COUNT_MAX": FAILURES_COUNT_MAX,
    }
    lines = [
        f"export const {name} = {msgspec.json.encode(value).decode()};"
        for name, value in values.items()
    ]
    lines.append(f"export function zoomFlames(event) {{{ZOOM}}}")
    return Response("\n".join(lines), media_type="text/javascript")


def _usual_durations(watch: LiveState, records: Records) -> dict[str, float]:
    """Return how long the functions usually take whose tasks have been running for long."""
    state: dict[str, Any] = watch.state()
    long = [each["function"] for each in state.get("engines", ()) if each["for_s"] > LONG_S]
    if not long:
        return {}
    stream = records.stream(0)
    stream.update()
    return stream.usual_durations(long)


def _stream(request: Request, records: Records) -> bytes:
    run = _number(request, "run") or 0
    records.hasten()
    stream = records.stream(run)
    stream.update()
    return stream.encode(_number(request, "after") or 0)


def _past_run(request: Request, records: Records) -> PastRun:
    return records.past_run(
        _number(request, "run") or 0,
        _time(request, "from"),
        _time(request, "to"),
        request.query_params.get("function", ""),
    )


def _report(request: Request, records: Records, watch: LiveState) -> bytes:
    run = _past_run(request, records)
    from_s, to_s = _time(request, "from"), _time(request, "to")
    if from_s is not None and to_s is not None:
        run = records.as_visible(run, _number(request, "run") or 0, from_s, to_s)
    report = report_about(run, watch.engines())
    return report.encode(errors="backslashreplace")


def _number(request: Request, name: str) -> int | None:
    text = request.query_params.get(name, "")
    return int(text) if text else None


def _time(request: Request, name: str) -> float | None:
    text = request.query_params.get(name, "")
    return float(text) if text else None


def _answering(answer: Callable[[Request], object]) -> Callable[[Request], Response]:
    def respond(request: Request) -> Response:
        try:
            found = answer(request)
        except (ParallelzError, OSError) as error:  # such as a log that has just been removed
            text = error.evalue if isinstance(error, RemoteError) else str(error)
            return _json({"error": text}, 503)
        except ValueError as error:
            return _json({"error": f"this is not a valid question: {error}"}, 400)
        if isinstance(found, bytes):
            return Response(found, media_type="application/octet-stream")
        return _json(found)

    return respond  # not a coroutine, so it runs in a thread


def _json(content: object, status: int = 200) -> Response:
    return Response(msgspec.json.encode(content), status, media_type="application/json")


class _Gate:
    """Middleware that refuses unknown host names, and API requests without the right token.

    It also adds security headers, such as the content security policy, to all responses.
    """

    def __init__(self, app: ASGIApp, access: Access) -> None:
        self._app = app
        self._access = access

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        async def send_more(message: Message) -> None:
            if message["type"] == "http.response.start":
                MutableHeaders(scope=message).update(HEADERS)
            await send(message)

        app = self._app
        headers = Headers(scope=scope)
        if not self._access.knows_host(headers.get("host", "")):
            app = PlainTextResponse(
                "The dashboard does not know this name of its host. Start it with"
                " --host-name=NAME, or open it by its IP address.",
                403,
            )
        elif scope["path"].startswith("/api/") and (refusal := self._access.refusal(headers)):
            app = _json({"error": refusal}, 403)
        await app(scope, receive, send_more)
