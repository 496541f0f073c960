"""The cache with the real clients of web services, against a server on loopback."""

import asyncio
import subprocess
import sys
import warnings
from pathlib import Path

import pytest
from helpers_web_service import KEY, OTHER_KEY, defined

from parallelz import PerformanceWarning
from parallelz.errors import CannotCache

pytestmark = pytest.mark.slow

TIMEOUT_S = 120

MESSAGES = 'messages=[{"role": "user", "content": x}]'
CHAT = f"client.chat.completions.create(model='m', {MESSAGES})"
HEADERS = "{'Authorization': f'Bearer {key}', 'Language': language}"
SDK = "base_url=url, api_key=key, timeout=timeout, default_headers={'Language': language}"

CLIENTS = {  # the package, how to make a client, and how to ask it
    "openai": ("openai", f"openai.OpenAI({SDK})", f"{CHAT}.choices[0].message.content"),
    "a method of openai": (
        "openai",
        f"openai.OpenAI({SDK}).chat.completions.create",
        f"client(model='m', {MESSAGES}).choices[0].message.content",
    ),
    "async openai": (
        "openai",
        f"openai.AsyncOpenAI({SDK})",
        f"(await {CHAT}).choices[0].message.content",
    ),
    "anthropic": (
        "anthropic",
        f"anthropic.Anthropic({SDK})",
        f"client.messages.create(model='m', max_tokens=9, {MESSAGES}).content[0].text",
    ),
    "langchain": (
        "langchain_openai",
        f"langchain_openai.ChatOpenAI({SDK.replace('timeout=timeout, ', '')}, model='m')",
        "client.invoke(x).content",
    ),
    **{
        name: (
            name,
            f"{name}.Client(base_url=url, headers={HEADERS}, timeout=timeout)",
            "client.get(x).json()['text']",
        )
        for name in ("httpx", "httpx2")
    },
    "requests": (
        "requests",
        f"requests.Session(); client.headers.update({HEADERS})",
        "client.get(f'{url}/{x}').json()['text']",
    ),
    "a subclass of requests": (
        "requests",
        f"Prefixed(url); client.headers.update({HEADERS})",
        "client.get(x).json()['text']",
    ),
    "urllib3": (
        "urllib3",
        f"urllib3.PoolManager(headers={HEADERS})",
        "client.request('GET', f'{url}/{x}').json()['text']",
    ),
    "botocore": (
        "boto3",
        "boto3.client('s3', language, endpoint_url=url, aws_access_key_id=key,"
        " aws_secret_access_key=key)",
        "client.get_object(Bucket='bucket', Key=x)['Body'].read()",
    ),
}

PREFIXED = """
class Prefixed(requests.Session):
    def __init__(self, url):
        super().__init__()
        self._url = url
    def request(self, method, url, **options):
        return super().request(method, f"{self._url}/{url}", **options)
"""


@pytest.mark.filterwarnings("ignore::ResourceWarning")
@pytest.mark.parametrize("name", CLIENTS)
def test_a_client_counts_by_what_decides_its_answers(service, cached_map, name):
    package, make, call = CLIENTS[name]
    pytest.importorskip(package)
    source = f"import {package}\n{PREFIXED * ('Prefixed' in make)}\nclient = {make}\n"
    source += f"{'async ' * ('await' in call)}def ask(x):\n    return {call}"
    usual = {"url": service.url, "key": KEY, "language": "en", "timeout": 60}

    def cost_of(ask):
        answers, cost = service.cost_of(lambda: cached_map(ask, "ab"))
        assert answers == cached_map(ask, "ab", cache=False)
        return cost

    def made_with(**changes):
        return defined(source, **usual | changes)["ask"]

    ask = made_with()
    assert [cost_of(ask), cost_of(ask)] == [2, 0]
    assert cost_of(made_with(key=OTHER_KEY, timeout=90)) == 0
    assert cost_of(made_with(url=f"{service.url}/v2")) == 2
    assert cost_of(made_with(language="fr")) == 2
    assert all(KEY.encode() not in k.read_bytes() for k in Path("cache").rglob("*.*"))


SCRIPT = """
import functools, json, sys
import openai, pydantic, parallelz

MODEL = "small"
client = openai.OpenAI(base_url=URL + "/v1", api_key=KEY, default_headers={"Language": "en"})

class Verdict(pydantic.BaseModel):
    text: str = pydantic.Field(description="a word")

    @pydantic.field_validator("text")
    @classmethod
    def trimmed(cls, text):
        return text.strip()

@functools.cache
def rules(name):
    with open(f"{name}.txt") as file:
        return file.read()

def ask(question):
    messages = [{"role": "user", "content": f"{rules('rules')} Answer this: {question}"}]
    parse = client.chat.completions.parse
    return parse(model=MODEL, messages=messages, response_format=Verdict)

size = 4
"""

CHANGES = {  # the text before and after, and what the second run then says
    "nothing": ("", "", "Found 6 of 6"),
    "model": ("small", "large", "'MODEL' has changed"),
    "prompt": ("Answer this", "Answer that", "the code of ask has changed"),
    "prompt file": ("", "", "rules.txt has changed"),
    "address": ("/v1", "/v2", "'client' has changed"),
    "header": ('"en"', '"fr"', "'client' has changed"),
    "schema": ("a word", "a sentence", "Verdict"),
    "key": ("KEY", "OTHER_KEY", "Found 6 of 6"),
    "n": ("size = 4", "size = 1", "Found 6 of 6"),
}


@pytest.mark.filterwarnings("ignore::ResourceWarning")
@pytest.mark.parametrize("change", CHANGES)
def test_one_change_between_two_runs(service, cached_map, capsys, change):
    pytest.importorskip("openai")
    before, after, said = CHANGES[change]

    def run(source):
        names = defined(source, URL=service.url, KEY=KEY, OTHER_KEY=OTHER_KEY)
        answers, cost = service.cost_of(
            lambda: cached_map(names["ask"], "abcdef", n=names["size"])
        )
        assert [k.choices[0].message.parsed for k in answers] == [
            names["ask"](x).choices[0].message.parsed for x in "abcdef"
        ]
        return cost

    Path("rules.txt").write_text("Be brief.")
    assert run(SCRIPT) == 6
    if change == "prompt file":
        Path("rules.txt").write_text("Be very brief.")
    assert run(SCRIPT.replace(before, after)) == (0 if said.startswith("Found") else 6)
    assert said in capsys.readouterr().err


@pytest.mark.process
def test_scripts_share_a_cache_and_a_kill_loses_only_the_running_items(service, cached_map):
    pytest.importorskip("openai")
    Path("rules.txt").write_text("Be brief.")
    Path("script.py").write_text(
        f"URL, KEY = {service.url!r}, {KEY!r}\n{SCRIPT}\n"
        "numbers = range(*map(int, sys.argv[1:]))\n"
        "answers = parallelz.map(ask, numbers, n=4, context='threads', cache='cache')\n"
        "for number, answer in zip(numbers, answers, strict=True):\n"
        "    assert type(verdict := answer.choices[0].message.parsed) is Verdict\n"
        "    assert f'this: {number}\"' in verdict.text\n"
    )
    command = [sys.executable, "script.py"]
    with subprocess.Popen([*command, "60"]) as first:
        service.after_answer = lambda: service.paid == 30 and first.kill()
    with (
        subprocess.Popen([*command, "60"]) as one,
        subprocess.Popen([*command, "60", "80"]) as two,
    ):
        assert (one.wait(TIMEOUT_S), two.wait(TIMEOUT_S)) == (0, 0)
    paid = service.paid
    subprocess.run([*command, "80"], check=True, timeout=TIMEOUT_S)
    assert 80 <= service.paid == paid <= 84


@pytest.mark.filterwarnings("ignore::ResourceWarning")
@pytest.mark.parametrize("context", ["threads", pytest.param(None, marks=pytest.mark.process)])
def test_the_address_of_a_client_that_tasks_create_counts(
    service, cached_map, monkeypatch, context
):
    pytest.importorskip("openai")
    source = f"import openai\ndef ask(x):\n    with openai.OpenAI() as client: return {CHAT}"
    ask = defined(source)["ask"]
    monkeypatch.setenv("OPENAI_API_KEY", KEY)
    for place in "laptop", "cluster", "laptop":
        monkeypatch.setenv("OPENAI_BASE_URL", f"{service.url}/{place}")
        [answer] = cached_map(ask, "a", n=1, context=context)
        assert place in answer.choices[0].message.content
    assert service.paid == 2


@pytest.mark.filterwarnings("ignore::ResourceWarning")
@pytest.mark.parametrize(
    ("package", "client", "call"),
    [
        ("httpx", "Client(base_url=url, params=query)", "get(x).text"),
        (
            "openai",
            "OpenAI(base_url=url, api_key=key, default_query=query)",
            "get(x, cast_to=str)",
        ),
    ],
    ids=["httpx", "openai"],
)
def test_the_query_of_a_client_counts(service, cached_map, package, client, call):
    pytest.importorskip(package)
    source = f"import {package}\nclient = {package}.{client}\ndef ask(x): return client.{call}"
    for version in ("first", "second"):
        names = defined(source, url=service.url, key=KEY, query={"version": version})
        with names["client"]:
            assert version in cached_map(names["ask"], "a")[0]


@pytest.mark.filterwarnings("ignore::ResourceWarning")
def test_the_settings_of_a_module_count(service, cached_map, monkeypatch):
    openai = pytest.importorskip("openai")
    ask = defined(f"import openai as client\ndef ask(x): return {CHAT}")["ask"]
    monkeypatch.setattr(openai, "api_key", KEY)
    for place in "laptop", "cluster":
        monkeypatch.setattr(openai, "base_url", f"{service.url}/{place}/")
        assert place in cached_map(ask, "a")[0].choices[0].message.content


@pytest.mark.process
def test_processes_find_the_results_of_a_pydantic_model(cached_map, capsys):
    pytest.importorskip("pydantic")
    source = SCRIPT[SCRIPT.index("class Verdict") : SCRIPT.index("@functools")]
    source += "many = pydantic.TypeAdapter(list[Verdict])\n"
    source += "def judge(x): return many.validate_python([{'text': x}])[0].text"
    for _ in range(2):
        judge = defined(f"import pydantic\n{source}")["judge"]
        assert cached_map(judge, [" a "], context=None, n=1) == ["a"]
    assert "Found 1 of 1" in capsys.readouterr().err


NESTED_MODELS = """
import dataclasses, sys, parallelz, pydantic

class Lens(pydantic.BaseModel):
    zoom: int = int(sys.argv[1])

@dataclasses.dataclass
class Mount:
    lens: "Lens"

class Camera(pydantic.BaseModel):
    mount: Mount

lenses = pydantic.TypeAdapter("list[Lens]")

def in_model(lens): return Camera(mount={"lens": lens}).mount.lens.zoom
def in_adapter(lens): return lenses.validate_python([lens])[0].zoom

for zoom_of in in_model, in_adapter:
    print(*parallelz.map(zoom_of, [{}], cache="results", n=1))
"""


@pytest.mark.process
def test_a_model_that_is_named_in_quotes_counts(tmp_path):
    pytest.importorskip("pydantic")
    (tmp_path / "zoom.py").write_text(NESTED_MODELS)
    for zoom, hit_count in ("1", 0), ("1", 2), ("2", 0):
        command = [sys.executable, "zoom.py", zoom]
        done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=True)
        assert done.stdout.split() == [zoom, zoom]
        assert done.stderr.count("Found 1 of 1") == hit_count


@pytest.mark.parametrize("package", ["httpx", "requests"])
@pytest.mark.parametrize(
    "secret", ["headers={'Authorization': f'Bearer {word}'}", "params={'key': word}", ""]
)
def test_a_response_is_stored_unless_its_request_has_a_key(
    service, cached_map, package, secret
):
    pytest.importorskip(package)
    source = f"import {package}\ndef get(url): return {package}.get(url, {secret})"
    get = defined(source, word=KEY)["get"]
    for _ in range(2):
        with warnings.catch_warnings(record=True, action="always") as said:
            assert cached_map(get, [service.url])[0].json()["text"]
        assert any("API key" in str(each.message) for each in said) == bool(secret)
    assert service.paid == (2 if secret else 1)
    assert all(KEY.encode() not in k.read_bytes() for k in Path("cache").rglob("*.*"))


STREAMS = {
    "httpx": ("httpx.Client()", "client.send(client.build_request('GET', url), stream=True)"),
    "requests": ("requests.Session()", "client.get(url, stream=True)"),
    "openai": ("openai.OpenAI(base_url=url, api_key='k')", CHAT[:-1] + ", stream=True)"),
}


@pytest.mark.parametrize("package", STREAMS)
def test_a_streamed_answer_is_left_unread(service, cached_map, package):
    pytest.importorskip(package)
    make, call = STREAMS[package]
    names = defined(
        f"import {package}\nclient = {make}\ndef ask(x): return {call}", url=service.url
    )
    with names["client"]:
        with pytest.warns(PerformanceWarning, match="not being cached"):
            [stream] = cached_map(names["ask"], "a")
        response = getattr(stream, "response", stream)
        assert b"choices" in (response.raw if package == "requests" else response).read()
        response.close()


RETRYING = """
import httpx, rich.console, tenacity, tqdm
console, bar = rich.console.Console(quiet=True), tqdm.tqdm(disable=True)

@tenacity.retry(stop=tenacity.stop_after_attempt(2), retry_error_callback=lambda _: None)
def ask(x):
    console.print(x)
    bar.update()
    return httpx.get(f"{url}/{x}").raise_for_status().json()["text"]
"""


def test_tenacity_has_its_successes_stored_but_not_its_placeholders(
    service, cached_map, monkeypatch
):
    monkeypatch.setattr("tqdm.tqdm.monitor_interval", 0)  # a thread that would stay
    pytest.importorskip("rich")
    pytest.importorskip("tenacity")
    ask, service.credit = defined(RETRYING, url=service.url)["ask"], 0
    with pytest.warns(PerformanceWarning, match="has caught HTTPStatusError"):
        assert cached_map(ask, "a") == [None]
    service.after_answer = lambda: setattr(service, "credit", 1)
    assert cached_map(ask, "a") == cached_map(ask, "a") == ["/a None "]
    assert service.paid == 1


def test_a_session_of_aiohttp_works_inside_the_function_only(service, cached_map):
    aiohttp = pytest.importorskip("aiohttp")
    source = """
async def inside(x):
    async with aiohttp.ClientSession() as session, session.get(f"{url}/{x}") as response:
        return (await response.json())["text"]
async def outside(x):
    async with session.get(f"{url}/{x}") as response:
        return response.status
"""
    names = defined(source, aiohttp=aiohttp, url=service.url)
    assert cached_map(names["inside"], "a") == cached_map(names["inside"], "a") == ["/a None "]
    assert service.paid == 1

    async def main():
        async with aiohttp.ClientSession() as names["session"]:
            with pytest.raises(CannotCache, match="'session'"):
                cached_map(names["outside"], "a")
            with pytest.raises(RuntimeError) as raised:
                cached_map(names["outside"], "a", cache=False)
            assert "inside the function" in "".join(raised.value.__notes__)

    asyncio.run(main())


WITHOUT_A_HANDLER = """
def ask(x):
    for _ in range(2):
        response = library.get(f"{url}/{x}")
        if response.status_code == 200:
            return response.json()["text"]
"""
CHECKING_THE_STATUS = """
def ask(x):
    for _ in range(2):
        try:
            response = library.get(f"{url}/{x}")
            if response.status_code != 200:
                raise Exception("no answer")
            return response.json()["text"]
        except Exception:
            pass
"""


@pytest.mark.parametrize("package", ["httpx", "requests"])
@pytest.mark.parametrize(
    "source", [CHECKING_THE_STATUS, WITHOUT_A_HANDLER], ids=["except", "if"]
)
def test_the_status_of_the_last_response_shows_a_placeholder(
    service, cached_map, package, source
):
    library, service.credit = pytest.importorskip(package), 0
    ask = defined(source, library=library, url=service.url)["ask"]
    with pytest.warns(PerformanceWarning, match="has received the status 503"):
        assert cached_map(ask, "a") == [None]
    service.after_answer = lambda: setattr(service, "credit", 1)
    assert cached_map(ask, "a") == cached_map(ask, "a") == ["/a None "]
    assert service.paid == 1


def test_an_error_that_is_caught_in_another_thread_is_seen(service, cached_map):
    source = """
import asyncio
def fetch(x):
    try:
        return requests.get(f"{url}/{x}").raise_for_status()
    except OSError:
        return "failed"
async def ask(x):
    return await asyncio.to_thread(fetch, x)
"""
    names = defined(source, requests=pytest.importorskip("requests"), url=service.url)
    service.credit = 0
    with pytest.warns(PerformanceWarning, match="has caught HTTPError"):
        assert cached_map(names["ask"], "a") == ["failed"]


MAKING_A_CLIENT = {
    "variable": """
client = None
def ask(x):
    global client
    client = client or requests.Session()
    return client.get(f"{url}/{x}").status_code
""",
    "attribute": """
class Model:
    def __init__(self):
        self.client = None
    def ask(self, x):
        self.client = self.client or requests.Session()
        return self.client.get(f"{url}/{x}").status_code
ask = Model().ask
""",
    "property": """
import functools
class Model:
    client = functools.cached_property(lambda self: requests.Session())
    def ask(self, x):
        return self.client.get(f"{url}/{x}").status_code
ask = Model().ask
""",
}


@pytest.mark.filterwarnings("error::parallelz.CorrectnessWarning")
@pytest.mark.parametrize("kind", MAKING_A_CLIENT)
def test_a_client_that_is_made_at_first_use_is_no_side_effect(service, cached_map, kind):
    requests = pytest.importorskip("requests")
    for _ in range(2):
        ask = defined(MAKING_A_CLIENT[kind], requests=requests, url=service.url)["ask"]
        assert cached_map(ask, "ab", n=1) == [200, 200]
    assert service.paid == 2


WITHOUT_EFFECT = {
    "ratelimit": "@ratelimit.limits(calls=100, period=1)\ndef ask(x): return x",
    "aiolimiter": """
limiter = aiolimiter.AsyncLimiter(100, 1)
async def ask(x):
    async with limiter:
        return x
""",
    "loguru": "log = loguru.logger.bind()\n@log.catch\ndef ask(x): return x",
}


@pytest.mark.filterwarnings("error::parallelz.CorrectnessWarning")
@pytest.mark.parametrize("package", WITHOUT_EFFECT)
def test_limiters_and_loggers_count_by_their_type(cached_map, capsys, package):
    library = {package: pytest.importorskip(package)}
    for _ in range(2):
        assert cached_map(defined(WITHOUT_EFFECT[package], **library)["ask"], "a") == ["a"]
    assert "Found 1 of 1" in capsys.readouterr().err
