"""How clients, views and results look at a prompt and in a notebook."""

from __future__ import annotations

import re

from helpers_client import TIMEOUT_S, ThreadCluster

from parallelz import AsyncResult, Client
from parallelz.client.results.html_table import ROWS_COUNT_MAX, html_table


def cells(shown: str) -> list[list[str]]:
    """Return the rows of the table, the headings first."""
    rows = re.findall("<tr>(.*?)</tr>", shown)
    return [re.findall("<t[hd] [^>]*>(.*?)</t[hd]>", row) for row in rows]


def test_texts_of_users_are_escaped_and_empty_columns_left_out() -> None:
    shown = html_table(
        "K", "<b>", [{"b": "", "a": "<i>&", "d": ""}, {"a": "x", "c": 0, "d": 1}], extra="<hr>"
    )
    assert shown.startswith("<div><b>K</b> &lt;b&gt;<hr></div>")
    assert cells(shown) == [["a", "d", "c"], ["&lt;i&gt;&amp;", "", ""], ["x", "1", "0"]]


def test_a_long_table_says_how_much_is_missing() -> None:
    shown = cells(html_table("K", "", [{"n": n} for n in range(ROWS_COUNT_MAX + 1000)]))
    assert len(shown) == 1 + ROWS_COUNT_MAX + 1
    assert shown[-1] == ["and 1,000 more"]


def test_a_client_shows_who_is_there_and_what_is_unfinished(
    cluster: ThreadCluster, rc: Client
) -> None:
    for engine in cluster.engines:
        engine.hold()
    direct = rc[1].apply_async(lambda: 1)
    balanced = rc.view().map_async(abs, [-1, -2], chunksize=1)
    text = "2 engines, 3 unfinished tasks: 2 of abs, 1 of <lambda>"
    assert repr(rc) == f"<Client: {text}>"
    shown = rc._repr_html_()
    assert "1 of &lt;lambda&gt;" in shown
    heading, *engines = cells(shown)
    assert heading == [
        "engine",
        "host",
        "pid",
        "host cores",
        "host memory",
        "your direct tasks",
    ]
    assert [(row[0], row[-1]) for row in engines] == [("0", ""), ("1", "1")]
    for engine in cluster.engines:
        engine.go_on()
    assert rc.wait([direct, balanced], TIMEOUT_S)
    assert repr(rc) == "<Client: 2 engines>"


def test_a_view_shows_its_options_and_engines_that_left(
    cluster: ThreadCluster, rc: Client
) -> None:
    view = rc.load_balanced_view([0, 1], retries=2)
    view.label = "<night>"
    rc.shutdown([1])
    rc.connection.wait(lambda: len(rc.ids) == 1, TIMEOUT_S)
    shown = view._repr_html_()
    assert "of 2 engines, label=&#x27;&lt;night&gt;&#x27;, retries=2" in shown
    assert [bool(row[-1]) for row in cells(shown)[1:]] == [False, True]
    assert "of all engines, now 1" in rc.view()._repr_html_()


def test_a_result_shows_each_error_once(cluster: ThreadCluster, rc: Client) -> None:
    result: AsyncResult = rc[:].apply_async(int, "<x>")
    result.wait(TIMEOUT_S)
    heading, row = cells(result._repr_html_())
    assert heading == ["failures", "engines", "error"]
    assert row[:2] == ["2", "0 to 1"]
    assert row[2].startswith("ValueError: invalid literal")
    assert "&lt;x&gt;" in row[2]


def test_the_table_of_a_map_groups_failed_items_by_cause(rc: Client) -> None:
    view = rc.load_balanced_view()
    good = view.map_async(int, "12")
    bad = view.map_async(lambda x: 1 / x if x < 2 else [][x] if x == 2 else {}[x], range(6))
    rc.wait([good, bad], TIMEOUT_S)
    assert "accent-color" not in good._repr_html_()
    assert "accent-color" in bad._repr_html_()
    assert [(row[1], row[3]) for row in cells(bad._repr_html_())] == [
        ("items", "error"),
        ("3 to 5", "KeyError: 3 (and similar)"),
        ("0", "ZeroDivisionError: division by zero"),
        ("2", "IndexError: list index out of range"),
    ]


def test_aborted_tasks_are_not_shown_as_failures(cluster: ThreadCluster, rc: Client) -> None:
    cluster.engines[0].hold()
    held = rc[0].apply_async(abs, 1)
    result = rc.load_balanced_view(after=held).map_async(abs, [1, 2])
    result.abort()
    result.wait(TIMEOUT_S)
    cluster.engines[0].go_on()
    assert repr(result) == "<AsyncMapResult(abs): finished, 2 aborted>"
    assert "accent-color" not in result._repr_html_()


def test_nothing_that_is_shown_needs_the_cluster(cluster: ThreadCluster, rc: Client) -> None:
    cluster.engines[0].hold()
    view, result = rc[:], rc[0].apply_async(abs, -1)
    cluster.stop_controller()
    rc.connection.wait(lambda: bool(rc.connection.pump.obstacle), TIMEOUT_S)
    assert repr(rc) == "<Client: the controller has ended: the test ends>"
    shown = [each._repr_html_() for each in (rc, view, result)]
    rc.close()
    assert repr(rc) == "<Client: closed>"
    assert [each._repr_html_() for each in (view, result)] == shown[1:]
