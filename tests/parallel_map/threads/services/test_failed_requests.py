"""Which responses keep a result out of the cache, and that mocks and tracers still work."""

import contextlib
import itertools
import subprocess
import sys
import warnings
from types import SimpleNamespace
from unittest import mock

import pytest
from helpers_web_service import defined

from parallelz import CorrectnessWarning, ParallelzWarning, PerformanceWarning
from parallelz.cache.watching import failed_requests
from parallelz.system.python import internals

pytestmark = pytest.mark.slow

TIMEOUT_S = 120

GETS = {  # None of them has a handler, or reads a word that makes the cache trace the task.
    "httpx": "async def get(path): return httpx.get(url + path, verify=False).text",
    "httpx2": "async def get(path): return httpx2.get(url + path, verify=False).text",
    "requests": "async def get(path): return requests.get(url + path).text",
    "urllib3": """
async def get(path):
    return urllib3.PoolManager().request("GET", url + path).data
""",
    "aiohttp": """
async def get(path):
    session = aiohttp.ClientSession()
    text = await (await session.get(url + path)).text()
    await session.close()
    return text
""",
}


@pytest.fixture
def asking(service):
    """Return a maker of tasks that request each path in their item, and return the pages."""

    def task_with(package):
        source = f"{GETS[package]}\nasync def ask(paths): return [await get(k) for k in paths]"
        library = {package: pytest.importorskip(package)}
        return defined(source, url=service.url, **library)["ask"]

    return task_with


@pytest.fixture
def check_outage(service, cached_map):
    """Return a check that an item is repeated after an outage, and only then."""
    paths = (f"/outage{number}" for number in itertools.count())

    def check(ask):
        items, service.status_for = [[next(paths)]], lambda _: 503
        with pytest.warns(PerformanceWarning, match="has received the status 503"):
            cached_map(ask, items)
        service.status_for = lambda _: 200
        assert [service.cost_of(lambda: cached_map(ask, items))[1] for _ in range(2)] == [1, 0]

    return check


def status_in(path):
    return int(path[-3:])


def is_stored(service, cached_map, ask, paths):
    service.status_for = status_in
    with warnings.catch_warnings(record=True, action="ignore") as said:
        warnings.simplefilter("always", ParallelzWarning)
        cached_map(ask, [paths])
    service.status_for = lambda _: 200
    _, cost = service.cost_of(lambda: cached_map(ask, [paths]))
    assert [each.category for each in said] == ([PerformanceWarning] if cost else [])
    return not cost


@pytest.mark.parametrize("package", GETS)
def test_an_outage_is_not_stored(asking, check_outage, package):
    check_outage(asking(package))


@pytest.mark.parametrize("package", ["httpx", "requests", "aiohttp"])
def test_failures_are_repeated_and_answers_are_stored(service, cached_map, asking, package):
    ask = asking(package)
    expected = {
        **{f"/{status}": False for status in (400, 401, 402, 403, 408, 429, 500, 599)},
        **{f"/{status}": True for status in (404, 409, 410, 416)},
        "/pdf403 /abstract200": True,
        "/login200 /page401": False,
        "/page?token=401 /page?token=200": True,
        "/page?try=429 /page?try=200": True,
    }
    found = {each: is_stored(service, cached_map, ask, each.split()) for each in expected}
    assert found == expected


@pytest.mark.parametrize("package", GETS)
def test_an_answer_from_another_address_ends_no_outage(service, cached_map, asking, package):
    ask = asking(package)
    assert not is_stored(service, cached_map, ask, ["/page429", "/licence200"])


@pytest.mark.filterwarnings("ignore::ResourceWarning")
def test_a_broken_connection_counts_even_if_a_library_swallows_it(service, cached_map):
    source = """
import functools
def ask(x):
    request = functools.partial(requests.get, url + x)  # so its error passes no code of ours
    request.__name__ = 'request'
    return unittest.FunctionTestCase(request).run().wasSuccessful()
"""
    libraries = {name: pytest.importorskip(name) for name in ("requests", "unittest")}
    ask = defined(source, url=service.url, **libraries)["ask"]
    service.status_for = lambda _: None
    with pytest.warns(PerformanceWarning, match="has received no response"):
        assert cached_map(ask, ["/a"]) == [False]
    service.status_for = lambda _: 200
    assert cached_map(ask, ["/a"]) == [True]


def test_a_success_after_the_retries_of_urllib3_is_stored(service, cached_map):
    source = """
def ask(x):
    with requests.Session() as session:
        retry = requests.adapters.Retry(3, status_forcelist=[503])
        session.mount("http://", requests.adapters.HTTPAdapter(max_retries=retry))
        return session.get(url + x).json()["text"]
"""
    ask = defined(source, url=service.url, requests=pytest.importorskip("requests"))["ask"]
    statuses = iter([None, 503, 200])
    service.status_for = lambda _: next(statuses)
    assert cached_map(ask, ["/a"]) == cached_map(ask, ["/a"]) == ["/a None "]


@pytest.mark.parametrize("path", ["", "/a", "/a b?page=1"])
def test_a_success_after_a_dropped_connection_is_stored(service, cached_map, asking, path):
    ask, statuses = asking("urllib3"), iter([None, 200])
    service.status_for = lambda _: next(statuses)
    assert cached_map(ask, [[path]]) == cached_map(ask, [[path]])
    assert next(statuses, "no more") == "no more"


def test_a_made_up_request_as_from_litellm_is_no_outage(service, cached_map):
    source = """
def ask(x):
    while (response := httpx.get(url + x)).is_error:
        response.request = httpx.Request("POST", url + "/made-up")
        httpx.Response(429, request=response.request)
    return response.json()["text"]
"""
    ask = defined(source, url=service.url, httpx=pytest.importorskip("httpx"))["ask"]
    statuses = iter([429, 200])
    service.status_for = lambda _: next(statuses)
    assert cached_map(ask, ["/a"]) == cached_map(ask, ["/a"]) == ["/a None "]


@pytest.mark.skipif(sys.gettrace() is not None, reason="needs the tracing of Python")
def test_an_error_that_stays_in_a_task_of_asyncio_is_seen(service, cached_map):
    source = """
import asyncio
async def fetch(x):
    return httpx.get(url + x).status_code
async def ask(x):
    [task], _ = await asyncio.wait([asyncio.create_task(fetch(x))])
    return None if task.exception() else task.result()
"""
    ask = defined(source, url=service.url, httpx=pytest.importorskip("httpx"))["ask"]
    service.status_for = lambda _: None
    with pytest.warns(PerformanceWarning, match="has caught RemoteProtocolError"):
        assert cached_map(ask, ["/a"]) == [None]


# -- mocks and tracers ---------------------------------------------------------------------


@pytest.fixture
def unwrapped():
    """Return a function that puts the libraries into their state before any cached map."""

    def unwrap():
        for makers in internals.RESPONSE_MAKERS.values():
            for path, module in makers.items():
                class_name, name = path.split(".")
                kind = getattr(sys.modules.get(module), class_name, None)
                member = getattr(kind, name, None)
                if isinstance(member, property) and member.fset in internals._wrappers:
                    setattr(kind, name, member.setter(member.fset.__wrapped__))
                elif member in internals._wrappers:
                    setattr(kind, name, member.__wrapped__)

    yield unwrap
    failed_requests.unwatched.clear()


@contextlib.contextmanager
def patched_httpx(_url, status):
    httpx = sys.modules["httpx"]

    def send(request, **_):
        return httpx.Response(status, text="fake", request=request)

    with mock.patch.object(httpx.Client, "send", side_effect=send):
        yield


@contextlib.contextmanager
def with_respx(url, status):
    with pytest.importorskip("respx").mock() as router:
        router.get(url).respond(status, text="fake")
        yield


@contextlib.contextmanager
def with_responses(url, status):
    with pytest.importorskip("responses").RequestsMock() as responses:
        responses.get(url, status=status, body="fake")
        yield


@contextlib.contextmanager
def with_requests_mock(url, status):
    with pytest.importorskip("requests_mock").Mocker() as mocker:
        mocker.get(url, status_code=status, text="fake")
        yield


@pytest.mark.parametrize(
    ("package", "faking"),
    [
        ("httpx", patched_httpx),
        ("httpx", with_respx),
        ("requests", with_responses),
        ("requests", with_requests_mock),
    ],
)
def test_a_mock_works_before_during_and_after_a_map(
    service, cached_map, asking, check_outage, unwrapped, package, faking
):
    ask, url = asking(package), service.url + "/a"
    unwrapped()
    with faking(url, 200):
        assert sys.modules[package].get(url).text == "fake"
        assert cached_map(ask, [["/a"]]) == [["fake"]]
        assert sys.modules[package].get(url).text == "fake"
    check_outage(ask)
    with faking(service.url + "/b", 503), pytest.warns(PerformanceWarning, match="503"):
        assert cached_map(ask, [["/b"]]) == [["fake"]]
    assert "choices" in sys.modules[package].get(url).text


@pytest.mark.parametrize(
    ("package", "target", "options"),
    [
        ("httpx", "httpx.Response", {}),
        ("httpx", "httpx._models.Response", {}),
        ("requests", "urllib3.util.retry.Retry.increment", {}),
        ("requests", "urllib3.response.HTTPResponse.__init__", {"autospec": True}),
    ],
)
def test_a_mock_in_place_of_a_wrapped_name_leaves_no_trace(
    cached_map, asking, check_outage, unwrapped, package, target, options
):
    ask = asking(package)
    unwrapped()
    with mock.patch(target, **options):
        assert cached_map(abs, [-1]) == [1]
    check_outage(ask)


@pytest.mark.filterwarnings("ignore::ResourceWarning")
@pytest.mark.parametrize("package", ["httpx", "requests", "aiohttp"])
def test_vcrpy_records_and_replays(
    service, cached_map, asking, check_outage, unwrapped, package
):
    vcr, ask = pytest.importorskip("vcr"), asking(package)
    unwrapped()
    with vcr.use_cassette("tape.yaml"):
        recorded = cached_map(ask, [["/a"]])
    with vcr.use_cassette("tape.yaml", record_mode="none"):
        assert cached_map(ask, [["/a"]], cache="another") == recorded
    assert service.paid == 1
    check_outage(ask)


@pytest.mark.parametrize(
    ("package", "module", "name"),
    [
        ("httpx", "httpx", "HTTPXClientInstrumentor"),
        ("requests", "requests", "RequestsInstrumentor"),
        ("urllib3", "urllib3", "URLLib3Instrumentor"),
        ("aiohttp", "aiohttp_client", "AioHttpClientInstrumentor"),
    ],
)
def test_opentelemetry_can_be_turned_on_and_off(
    asking, check_outage, unwrapped, package, module, name
):
    instrumentor = getattr(pytest.importorskip(f"opentelemetry.instrumentation.{module}"), name)
    from opentelemetry.sdk.trace import TracerProvider, export
    from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter

    ask, provider, spans = asking(package), TracerProvider(), InMemorySpanExporter()
    provider.add_span_processor(export.SimpleSpanProcessor(spans))
    unwrapped()
    for count in (2, 4):  # around the first map, and after it
        instrumentor().instrument(tracer_provider=provider)
        try:
            check_outage(ask)
        finally:
            instrumentor().uninstrument()
        check_outage(ask)
        assert len(spans.get_finished_spans()) == count


# -- the wrappers --------------------------------------------------------------------------


@pytest.mark.parametrize("package", internals.RESPONSE_MAKERS)
def test_this_version_has_all_wrapped_names_and_each_is_wrapped_once(package):
    pytest.importorskip(package)
    assert internals.wrap_response_makers(package, failed_requests._WRAPPERS) == []
    again = dict.fromkeys(failed_requests._WRAPPERS, lambda _: pytest.fail("wrapped twice"))
    assert internals.wrap_response_makers(package, again) == []


def test_a_library_that_lacks_a_name_gets_a_warning(cached_map, asking, unwrapped, monkeypatch):
    ask = asking("requests")
    unwrapped()
    monkeypatch.delattr("urllib3.util.retry.Retry.increment")
    text = "cannot see failed requests of this version of urllib3.*Retry.increment"
    with pytest.warns(CorrectnessWarning, match=text) as said:
        assert len(cached_map(ask, [["/a"], ["/b"]])) == 2
    assert len(said) == 1


@pytest.mark.parametrize(
    ("package", "version", "missing"),
    [
        ("httpx", "0.13.3", []),
        ("httpx", "0.14.0", ["httpx._models.Response.request"]),
        ("httpx2", "0.13.3", ["httpx2._models.Response.request"]),
    ],
)
def test_only_the_httpx_of_googletrans_may_lack_a_name(monkeypatch, package, version, missing):
    class Response:
        def __init__(self, request):
            self.request = request

    monkeypatch.setitem(sys.modules, package, SimpleNamespace(__version__=version))
    monkeypatch.setitem(sys.modules, f"{package}._models", SimpleNamespace(Response=Response))
    assert internals.wrap_response_makers(package, failed_requests._WRAPPERS) == missing
    assert Response.__init__ in internals._wrappers


def test_a_stub_of_a_library_gets_no_warning(cached_map, monkeypatch):
    monkeypatch.setitem(sys.modules, "aiohttp", mock.MagicMock())
    assert cached_map(abs, [-1]) == [1]


def test_a_wrapper_raises_nothing_for_odd_values(cached_map):
    source = """
def build(x):
    response = httpx.Response([x])
    response.request = None
    return response.status_code
"""
    build = defined(source, httpx=pytest.importorskip("httpx"))["build"]
    assert cached_map(build, [200]) == [[200]]


LATE_IMPORT = """
import sys, parallelz, httpx
create = httpx.Response.__init__
parallelz.map(abs, [1], context="threads", progress=False)
assert httpx.Response.__init__ is create and "urllib3" not in sys.modules

class FinderOfAnOldSix:
    def find_module(self, name, path=None):
        return None

def ask(url):
    import requests
    return requests.get(url).text

parallelz.map(ask, sys.argv[1:], context="threads", progress=False, cache="cache")
assert httpx.Response.__init__ is not create
sys.meta_path.append(FinderOfAnOldSix())
sys.path.clear()
try:
    import aiohttp
except ImportError:
    pass
"""


@pytest.mark.process
def test_wrapping_waits_for_a_cached_map_and_for_the_import(service, tmp_path):
    pytest.importorskip("httpx")
    pytest.importorskip("requests")
    service.credit = 0
    command = [sys.executable, "-c", LATE_IMPORT, service.url]
    ran = subprocess.run(
        command, cwd=tmp_path, capture_output=True, text=True, timeout=TIMEOUT_S, check=False
    )
    assert ran.returncode == 0, ran.stderr
    assert "has received the status 503" in ran.stderr


@pytest.mark.filterwarnings("ignore::parallelz.PerformanceWarning")
def test_an_inner_cached_map_hides_no_outage(service, cached_map):
    source = """
def page(path): return requests.get(url + path).text
def station(name):
    pages = [f"/{name}/2023", f"/{name}/2024"]
    return parallelz.map(page, pages, context="threads", n=2, cache="inner", progress=False)
"""
    names = {"requests": pytest.importorskip("requests"), "parallelz": sys.modules["parallelz"]}
    station = defined(source, url=service.url, **names)["station"]
    service.status_for = lambda path: 503 if path == "/b/2023" else 200
    cached_map(station, "ab")
    service.status_for = lambda _: 200
    costs = [service.cost_of(lambda: cached_map(station, "ab"))[1] for _ in range(2)]
    assert costs == [1, 0]


WITH_ALIAS = """
import httpx2
httpx2.alias_httpx()
import parallelz
print(parallelz.map(abs, [-1], context="threads", cache="cache", progress=False))
"""


def test_an_alias_of_httpx_gets_no_warning(tmp_path):
    pytest.importorskip("httpx2")
    command = [sys.executable, "-W", "error::UserWarning", "-c", WITH_ALIAS]
    ended = subprocess.run(
        command, cwd=tmp_path, capture_output=True, text=True, timeout=TIMEOUT_S, check=False
    )
    assert (ended.stdout, ended.stderr) == ("[1]\n", "")
