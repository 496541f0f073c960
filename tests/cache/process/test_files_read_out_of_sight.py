"""Files that a task uses without an `open` of its own outdate its result, and no others do."""

from __future__ import annotations

import contextlib
import io
import os
import re
import textwrap
from pathlib import Path

import pytest
from helpers_projects import strict_output_of
from helpers_skips import needs

import parallelz
from parallelz.cache import messages

pytestmark = [pytest.mark.process, pytest.mark.forks, pytest.mark.usefixtures("no_cluster")]

STATION = """
import functools
class Station:
    def __init__(self, k): self.k, self.me = k, self
    @functools.cached_property
    def rate(self):
        with open(f"rate_{self.k}.txt") as file: return file.read()
"""


@pytest.fixture(params=[{}, {"context": "threads"}], ids=["processes", "threads"])
def run(request, tmp_path, monkeypatch):
    """Map the `f` of a script over its `items`; return the values and the count of hits."""
    monkeypatch.chdir(tmp_path)

    def run(source):
        names = {"__name__": "__main__"}
        exec(compile(textwrap.dedent(source), "script.py", "exec", dont_inherit=True), names)
        messages._map_counts.clear()  # each stands for a new run, which prints its line
        with contextlib.redirect_stderr(io.StringIO()) as said:
            values = parallelz.map(
                names["f"], names["items"], n=1, cache="cache", progress=False, **request.param
            )
        found = re.search(r"Found (\d+) of", said.getvalue())
        return values, int(found[1]) if found else 0

    return run


def write(text, *numbers):
    for k in numbers:
        Path(f"rate_{k}.txt").write_text(text)
        os.utime(f"rate_{k}.txt", (10**9, 10**9))


@pytest.mark.slow
@pytest.mark.parametrize("name", ["f'rate_{k}.txt'", "sorted(glob.glob('rate_?.tx?'))[k]"])
def test_a_file_that_compiled_code_reads_after_a_look_counts(run, name):
    pytest.importorskip("pyarrow")
    script = f"""
        import glob, pyarrow
        f, items = lambda k: pyarrow.OSFile({name}).read(), [0, 1]
    """
    write("1", 0, 1)
    assert [run(script)[1] for _ in range(2)] == [0, 2]
    write("9", 0)
    assert run(script)[0] == [b"9", b"1"]


@pytest.mark.slow
def test_a_look_during_a_late_import_counts_for_all_tasks_of_that_worker(tmp_path):
    pytest.importorskip("pyarrow")
    script = """
        def f(k):
            import model
            return model.RATE
        print(*parallelz.map(f, range(3), n=1, cache="cache", progress=False))
    """
    model = "import pyarrow\nRATE = int(pyarrow.OSFile('rate_' + str(0) + '.txt').read())"
    for rate in "19":
        (tmp_path / "rate_0.txt").write_text(rate)
        assert strict_output_of(tmp_path, script, model=model).split() == [rate] * 3


@pytest.mark.slow
def test_the_property_of_a_late_module_counts_for_all_tasks_of_that_worker(tmp_path):
    script = """
        import model
        print(*parallelz.map(model.rate, range(3), n=1, cache="cache", progress=False))
    """
    model = "def rate(k):\n    import config\n    return config.all[0].rate"
    config = STATION + "all = [Station(0)]"
    for rate in "19":
        (tmp_path / "rate_0.txt").write_text(rate)
        printed = strict_output_of(tmp_path, script, model=model, config=config)
        assert printed.split() == [rate] * 3


USED_MEMOS = {
    "None": """
        kept = {'rate': None}
        def f(k):
            if kept['rate'] is None: kept['rate'] = read(0)
            return kept['rate']""",
    "trial call": """
        kept = {}
        def f(k):
            if 0 not in kept: kept[0] = read(0)
            return kept[0]
        kept[1] = [read(1)]""",
    "decorator": """
        def memoize(g):
            memo = {}
            return lambda k: memo[k] if k in memo else memo.setdefault(k, g(k))
        rate = memoize(read)
        rate(1)
        f = lambda k: rate(0)""",
    "attribute": """
        class Rates:
            def __init__(self): self.known = {'default': '0'}
            def of(self, k):
                if k not in self.known: self.known[k] = read(k)
                return self.known[k]
        rates = Rates()
        f = lambda k: rates.of(0)""",
}
READ = """
        import pathlib
        def read(k): return pathlib.Path(f'rate_{k}.txt').read_text()
        items = range(3)"""

changes_a_variable = pytest.mark.filterwarnings("ignore:tasks of .* change the")  # on threads


@changes_a_variable
@pytest.mark.parametrize("memo", USED_MEMOS)
def test_a_file_that_fills_a_dict_with_entries_counts_for_later_tasks(run, memo):
    script = READ + USED_MEMOS[memo]
    write("1", 0, 1)
    assert [run(script) for _ in range(2)] == [(["1"] * 3, 0), (["1"] * 3, 3)]
    write("9", 0)
    assert [run(script) for _ in range(2)] == [(["9"] * 3, 0), (["9"] * 3, 3)]


@changes_a_variable
@pytest.mark.parametrize(("item", "name"), [("f'rate_{k}.txt'", "k"), ("k", "f'rate_{k}.txt'")])
def test_a_dict_of_word_stems_does_not_tie_items_to_each_other_s_files(run, item, name):
    script = f"""
        stems, items = dict(was='be'), [{item} for k in range(120)]
        def f(k):
            with open({name}) as file: return stems.setdefault(k, 'a') + file.read()
    """
    write("1", *range(120))
    run(script)
    write("9", 0)
    assert run(script) == (["a9", *["a1"] * 119], 119)


@changes_a_variable
def test_a_dict_with_entries_that_grows_with_many_files_leaves_the_results_cached(run):
    script = """
        rates, items = {'default': '0'}, range(220)
        def f(item):
            k = item // 2
            if k not in rates:
                with open(f'rate_{k}.txt') as file: rates[k] = file.read()
            return rates[k]
    """
    write("1", *range(110))
    assert [run(script) for _ in range(2)] == [(["1"] * 220, 0), (["1"] * 220, 220)]
    write("9", 109)
    assert run(script) == ([*["1"] * 218, "9", "9"], 218)


MEMOS = {
    "nested": """
        state = {'rates': {}, 'unit': 'm'}
        def rate(k):
            if k not in state['rates']: state['rates'][k] = read(k)
            return state['rates'][k]""",
    "last": """
        last = {'k': None, 'rate': None}
        def rate(k):
            if last['k'] != k: last.update(k=k, rate=read(k))
            return last['rate']""",
    "dropping": """
        kept = collections.OrderedDict()
        def rate(k):
            if k not in kept: kept[k] = [read(k)]
            if len(kept) > 2: kept.popitem(last=False)
            return kept[k][0]""",
    "slots": """
        slots = [None] * 20
        def rate(k):
            slots[k] = slots[k] or read(k)
            return slots[k]""",
    "namespace": """
        last = types.SimpleNamespace(pair=(None, None))
        def rate(k):
            if last.pair[0] != k: last.pair = k, read(k)
            return last.pair[1]""",
    "lazy objects": """
        class Site:
            def __init__(self, k): self.k, self.known = k, None
            def rate(self):
                self.known = self.known or read(self.k)
                return self.known
        sites = {k: Site(k) for k in range(200)}
        def rate(k): return sites[k].rate()""",
    "beside a large table": """
        state = {'table': [*range(10**4)], 'rates': {}}
        def rate(k):
            if k not in state['rates']: state['rates'][k] = read(k)
            return state['rates'][k]""",
}
IN_PAIRS = """
        import collections, types
        f, items = lambda item: rate(item // 2), range(12)"""


@changes_a_variable
@pytest.mark.parametrize("memo", MEMOS)
def test_a_file_counts_while_any_kind_of_memo_has_its_data(run, memo):
    script = READ + IN_PAIRS + MEMOS[memo]
    write("1", *range(6))
    assert [run(script)[1] for _ in range(2)] == [0, 12]
    write("9", 3)
    values, found_count = run(script)
    assert values == [*"111111991111"]
    assert found_count >= 6


@changes_a_variable
@pytest.mark.parametrize("memo", ["last", "dropping"])
def test_a_file_no_longer_counts_when_a_memo_has_dropped_its_data(run, memo):
    script = READ + IN_PAIRS + MEMOS[memo]
    write("1", *range(6))
    run(script)
    write("9", 3)
    assert run(script)[0][6:8] == ["9", "9"]
    write("8", 2)
    assert run(script)[1] >= 7


@changes_a_variable
def test_a_memo_counts_that_is_filled_after_many_tasks_have_left_nothing(run):
    script = """
        state = {'records': [{'k': k} for k in range(300)], 'rates': {}}
        def f(k):
            if k > 30 and not state['rates']: state['rates'][0] = read(0)
            return read(1) + state['rates'].get(0, '')
        items = range(40)"""
    write("1", 0, 1)
    run(READ + script)
    write("9", 0)
    assert run(READ + script) == (["1"] * 31 + ["19"] * 9, 31)


@changes_a_variable
def test_a_tally_ties_no_item_to_another_s_file_and_displaces_no_table(run):
    script = """
        state = {'table': None, 'seen': {}, 'count': 0}
        def table():
            state['table'] = state['table'] or read(0)
            return state['table']
        def f(k):
            state['seen'][k], state['count'] = k, state['count'] + 1
            return table() + read(k)
        items = range(1, 120)"""
    write("1", *range(120))
    run(READ + script)
    write("9", 5)
    assert run(READ + script)[1] == 118
    write("9", 0)
    assert {each[0] for each in run(READ + script)[0]} == {"9"}


@changes_a_variable
def test_a_list_that_grows_ties_only_tasks_that_it_has_saved_a_file(run):
    script = """
        def make(log, box):
            def table():
                if not box: box.append([read(0)])
                return box[0][0]
            def f(k):
                log.append({'item': k})
                return table() + read(k)
            return f
        f, items = make([], []), range(1, 6)"""
    write("1", *range(6))
    run(READ + script)
    write("9", 0)
    assert run(READ + script)[0] == ["91"] * 5
    write("9", 2)
    assert run(READ + script)[1] == 4


HOLDERS = {
    "global": """
        kept = {'a': [Station(0), Station(1)]}
        f, items = lambda k: kept['a'][k % 2].rate, range(6)""",
    "factory": """
        station = functools.cache(lambda k: Station(k))
        f, items = lambda k: station(k % 2).rate, range(6)""",
    "method": """
        class Net:
            def __init__(self): self.all = Station(0), Station(1)
            def rate(self, k): return self.all[k % 2].rate
        f, items = Net().rate, range(6)""",
    "several items": """
        both = Station(0), Station(1)
        f, items = lambda pair: pair[0].rate, [(both[k % 2], k) for k in range(6)]""",
}
fills_the_program_s_objects = pytest.mark.filterwarnings("ignore:tasks of .* change the")


@pytest.mark.slow
@fills_the_program_s_objects
@pytest.mark.parametrize("holder", HOLDERS)
def test_the_file_of_a_property_counts_for_all_who_may_use_it(run, holder):
    script = STATION + textwrap.dedent(HOLDERS[holder])
    write("1", 0, 1)
    assert run(script) == (["1"] * 6, 0)
    write("9", 0)
    assert run(script)[0] == ["9", "1"] * 3


@pytest.mark.slow
@fills_the_program_s_objects
@pytest.mark.parametrize(
    "code",
    [
        "f, items = lambda station: station.rate, [*map(Station, range(4))]",
        "f, items = lambda k: Station(k).rate, range(4)",
        "f, items = lambda k: (made := Station(k)).rate and made, range(4)",
    ],
    ids=["item", "local", "result"],
)
def test_the_property_of_a_task_s_own_object_repeats_only_that_task(run, code):
    write("1", *range(4))
    run(STATION + code)
    write("9", 0)
    assert run(STATION + code)[1] == 3


READER = """
import os, time, parallelz
{functions}
def run(function, count, **options):
    return parallelz.map(function, range(count), cache="cache", progress=False, **options)
for options in {{}}, {{"context": "threads", "n": 1}}:
    save(0, 1), save(1, 1)
    first = run(load, 2, **options)
    save(2, 1)
    assert run(load, 3, **options)[:2] == first, "a new file has repeated other items"
    save(0, 9)
    assert [value for value, _ in run(load, 2, **options)] == [9, 1]
    os.remove(name_of(2))
    for _ in range(2):  # the second function replaces the outputs of the first
        def output(k, mark=time.time_ns()): return save(k + 5, mark % 1000), time.time_ns()
        first = run(output, 2, **options)
        assert run(output, 3, **options)[:2] == first, "its outputs have repeated it"
"""


@pytest.mark.slow
def test_files_with_formatted_names_in_a_query_of_duckdb_count(tmp_path):
    needs("duckdb")
    functions = """
import duckdb
def name_of(k): return "rain_" + str(k) + ".csv"
def save(k, value): duckdb.connect().execute(f"copy (select {value} as mm) to 'rain_{k}.csv'")
def load(k):
    query = f"select mm from 'rain_{k:d}.csv'"
    return duckdb.connect().execute(query).fetchone()[0], time.time_ns()
"""
    strict_output_of(tmp_path, READER.format(functions=functions))


@pytest.mark.slow
def test_files_of_safetensors_with_formatted_names_count(tmp_path):
    needs("transformers")  # which requires it
    functions = """
import numpy as np
from safetensors.numpy import load_file, save_file
def name_of(k): return "w_" + str(k) + ".safetensors"
def save(k, value): save_file({"w": np.array([value])}, f"w_{k}.safetensors")
def load(k): return int(load_file(f"w_{k}.safetensors")["w"][0]), time.time_ns()
"""
    strict_output_of(tmp_path, READER.format(functions=functions))


@pytest.mark.slow
def test_a_whole_name_in_a_query_of_duckdb_counts(tmp_path):
    needs("duckdb")
    script = """
        import duckdb, pathlib
        def load(k): return duckdb.connect().execute("from 'rain.csv'").fetchone()[k]
        for value in 1, 9:
            pathlib.Path("rain.csv").write_text(f"mm\\n{value}\\n")
            assert parallelz.map(load, [0], cache="cache", progress=False) == [value]
    """
    strict_output_of(tmp_path, script)
