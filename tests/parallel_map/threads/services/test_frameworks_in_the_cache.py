"""Libraries that hold a model, an address or a prompt for the whole program."""

import copy
import subprocess
import sys
import sysconfig
from importlib.util import spec_from_file_location
from pathlib import Path
from types import ModuleType, SimpleNamespace
from unittest import mock

import pytest
from helpers_skips import needs
from helpers_web_service import KEY, OTHER_KEY, defined

from parallelz.parallel_map.threads import cached

pytestmark = pytest.mark.slow

TIMEOUT_S = 240

START = """
import sys, parallelz
url, messages = sys.argv[1], lambda x: [{"role": "user", "content": x}]
def run(f, items="a"):
    return parallelz.map(f, items, context="threads", cache="cache", progress=False)
"""


@pytest.fixture
def cost_of_script(service, tmp_path, monkeypatch):
    """Return a function that runs a script in a new process, and counts its requests."""
    monkeypatch.setenv("LITELLM_LOCAL_MODEL_COST_MAP", "True")  # or its import goes online
    monkeypatch.setenv("DSPY_CACHEDIR", str(tmp_path / "dspy_cache"))

    def cost_of(package, source):
        needs(package)
        command, before = [sys.executable, "-c", START + source, service.url], service.paid
        subprocess.run(command, cwd=tmp_path, timeout=TIMEOUT_S, check=True)
        return service.paid - before

    return cost_of


TWO_MAPS = """
import openai
openai.base_url, openai.api_key = url + "/", "none"
def ask(x):
    return openai.chat.completions.create(model="m", messages=messages(x)).choices[0].index
run(ask)
run(lambda x: ask(x * 2))
"""
INSTRUCTOR = """
import instructor, openai, pydantic
sdk = openai.OpenAI(base_url=url, api_key="none")
client = instructor.from_openai(sdk, mode=instructor.Mode.JSON)
class Reply(pydantic.BaseModel):
    text: str
def ask(x):
    return client.chat.completions.create(model="m", response_model=Reply, messages=messages(x))
assert "/chat" in run(ask)[0].text
"""
DSPY = """
import dspy
from dspy import Predict
def ask(x):
    return Predict("question -> text")(question=x).text
for model, temperature in [("small", 0.25), ("large", 0.25), ("large", 0.75), ("small", 0.25)]:
    options = dict(api_base=url, api_key="none", temperature=temperature, cache=False)
    lm = dspy.LM(f"openai/{model}", model_type="chat", **options)
    dspy.configure(lm=lm, adapter=dspy.JSONAdapter())
    [answer] = run(ask)
    assert model in answer and str(temperature) in answer
"""
LITELLM = """
import os, litellm
from litellm import completion
litellm.telemetry = False
def ask(x):
    reply = completion("hosted_vllm/m", messages(x), api_key="none")
    return reply.choices[0].message.content
for place in ["laptop", "cluster"]:
    os.environ["HOSTED_VLLM_API_BASE"] = f"{url}/{place}"
    assert place in run(ask)[0]
litellm.api_base = f"{url}/cloud"
run(ask)
"""


@pytest.mark.process
@pytest.mark.parametrize(
    ("package", "source", "cost"),
    [
        ("openai", TWO_MAPS, 2),
        ("instructor", INSTRUCTOR, 1),
        ("dspy", DSPY, 3),
        ("litellm", LITELLM, 3),
    ],
    ids=["openai", "instructor", "dspy", "litellm"],
)
def test_a_script_pays_for_each_setting_once(cost_of_script, package, source, cost):
    assert [cost_of_script(package, source) for _ in range(2)] == [cost, 0]


@pytest.mark.parametrize("first", [None, {}])
@pytest.mark.parametrize("second", [None, {}])
def test_empty_settings_of_openai_lose_no_result(
    cached_map, monkeypatch, capsys, first, second
):
    openai = pytest.importorskip("openai")
    ask = defined("def ask(x): return openai.__name__", openai=openai)["ask"]

    def run_with(empty):
        for name in ("default_headers", "default_query"):
            monkeypatch.setattr(openai, name, copy.copy(empty))
        cached_map(ask, "a")

    run_with(first)
    reading = mock.Mock(wraps=cached.CallKeys)
    monkeypatch.setattr(cached, "CallKeys", reading)
    run_with(second)
    assert "Found 1 of 1" in capsys.readouterr().err
    assert reading.call_count == (1 if first == second else 2)  # its globals may be large


@pytest.fixture
def model(monkeypatch):
    """Install a stand-in for dspy, and return its model."""
    dspy = ModuleType("dspy")
    dspy.__file__ = str(Path(sysconfig.get_path("purelib"), "dspy.py"))  # not the user's own
    dspy.__spec__ = spec_from_file_location("dspy", dspy.__file__)
    dspy.settings = SimpleNamespace(lm=SimpleNamespace(model="small", kwargs={}))
    monkeypatch.setitem(sys.modules, "dspy", dspy)
    return dspy.settings.lm


@pytest.fixture
def ask_model(model):
    return defined("def ask(x): return dspy.settings.lm.model", dspy=sys.modules["dspy"])["ask"]


def test_a_new_model_is_named_as_the_reason(cached_map, model, ask_model, capsys):
    assert cached_map(ask_model, "a") == ["small"]
    model.model = "large"
    assert cached_map(ask_model, "a") == ["large"]
    assert "the configuration of dspy has changed" in capsys.readouterr().err


def test_the_model_counts_for_a_function_among_the_items(cached_map, model, ask_model):
    call = defined("def call(f): return f(0)")["call"]
    for model.model in ("small", "large"):
        assert cached_map(call, [ask_model]) == [model.model]


def test_keys_callbacks_and_timeouts_of_a_model_do_not_count(
    cached_map, model, ask_model, capsys
):
    for key, callback in [(KEY, lambda: 1), (OTHER_KEY, lambda: 2)]:
        headers = {"Authorization": key}
        model.kwargs = {
            "api_key": key,
            "headers": headers,
            "log": callback,
            "timeout": len(key),
        }
        cached_map(ask_model, "a")
    assert "Found 1 of 1" in capsys.readouterr().err


def test_results_from_before_configurations_counted_are_found(
    cached_map, ask_model, monkeypatch, capsys
):
    with monkeypatch.context() as patch:
        patch.setattr(cached, "configurations_of", lambda _: {})
        cached_map(ask_model, "a")
    cached_map(ask_model, "a")
    assert "Found 1 of 1" in capsys.readouterr().err


def test_a_template_of_jinja2_is_a_prompt(cached_map, capsys):
    jinja2 = pytest.importorskip("jinja2")
    for verb in ("Explain", "Explain", "Outline"):
        prompt = jinja2.Template(verb + " {{ x }}")
        ask = defined("def ask(x): return prompt.render(x=x)", prompt=prompt)["ask"]
        assert cached_map(ask, "a") == [f"{verb} a"]
    assert capsys.readouterr().err.count("Found 1 of 1") == 1


def test_a_function_from_lambdify_is_cached(cached_map, capsys):
    sympy = pytest.importorskip("sympy")
    x = sympy.Symbol("x")
    for power in (2, 2, 3):
        assert cached_map(sympy.lambdify(x, x**power, "math"), [3]) == [3**power]
    assert capsys.readouterr().err.count("Found 1 of 1") == 1
