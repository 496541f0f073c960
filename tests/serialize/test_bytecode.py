import dis

import pytest

from parallelz.serialize import bytecode
from parallelz.serialize.bytecode import facts_of, instructions, operations


def facts(body):
    module = compile(f"def f(k, m): {body}", "", "exec", dont_inherit=True)
    return facts_of.__wrapped__(module.co_consts[0])


def test_every_instruction_of_this_python_is_classified():
    # The compiler replaces those above 255, and `dis` hides those of `sys.monitoring`.
    names = {name for name, number in dis.opmap.items() if number < 256}
    assert {n for n in names - bytecode.KNOWN if not n.startswith("INSTRUMENTED_")} == set()


def test_an_unknown_instruction_counts_as_a_write(monkeypatch):
    assert not facts("return -x").has_writes
    monkeypatch.setattr(bytecode, "KNOWN", bytecode.KNOWN - {"UNARY_NEGATIVE"})
    assert facts("return -x").has_writes
    assert facts("return -x").changed == {"x"}


@pytest.mark.parametrize(
    "body",
    [
        *("x[k] = y", "x[k:m] = y", "x[1:2] = y", "x[k + y(m)] = 1", "x[k][m].a = y"),
        *("del x[k]", "del x[k:m]", "del x.a", "x[k] += y", "x[k:m] += y", "x.a += y"),
        *("x.pop()", "x.sort()", "x[k].remove(y)", "x.a.clear()", "x.append(*y)"),
        *("y.sin(k, 1, out=x)", "k.round(out=x[m], decimals=y)", "x.drop(y, inplace=True)"),
    ],
)
def test_the_changed_name_is_found(body):
    assert facts(body).changed == {"x"}


@pytest.mark.parametrize(
    "body",
    [
        *("k[x] = y", "k.a = x", "k[x:y] = 1", "x(k)[m] = 1", "x.copy().pop()", "x.get(k)"),
        *("return x < k < m", "return x or k", "k.append(x)", "k[m] += x", "k = m = x"),
        *("y(x, out=k)", "y(a=x, out=k)", "y(x, k.drop(inplace=True))", "x.sum(axis=0)"),
    ],
)
def test_reading_changes_no_name(body):
    assert not facts(body).changed


@pytest.mark.parametrize(
    "start",
    [
        *("k = x", "if k is None: k = []", "global t\n if m: t = []", "t = x or []"),
        *("t = None\n if m: t = x", "t = x if m else []", "t = []\n if m: t, k = x, y"),
    ],
)
def test_adding_in_place_to_what_may_be_an_older_object_is_a_write(start):
    name = "t" if "t =" in start else "k"
    assert facts(f"\n {start}\n {name} += [1]").has_writes


@pytest.mark.parametrize("start", ["t = 0", "t = [x]", "t = x * 2", "t = 0\n if m: t = 1"])
def test_adding_in_place_to_a_new_object_is_none(start):
    assert not facts(f"\n {start}\n for each in x:\n  if each: t += each").has_writes


@pytest.mark.parametrize(
    "call", ["k.round(out=k)", "y(k, copy=False)", "k.drop(inplace=True)", "y(*k, out=m)"]
)
def test_a_keyword_may_make_a_call_write(call):
    assert facts(call).has_writes
    assert not facts("k.round(decimals=1), 'out'").has_writes


def test_inner_code_counts():
    found = facts("\n import a.b\n def g():\n  nonlocal k\n  import c\n  k = x['t'] = y.z")
    assert (found.imports, found.global_names) == (("a.b", "c"), ("y", "x"))
    assert (found.nonlocals, found.texts >= {"t"}, found.has_writes) == ({"k"}, True, True)


def test_the_quick_reader_agrees_with_dis():
    code = compile("\n".join(f"if a{n}: b = -c.d({n}.5)" for n in range(300)), "", "exec")
    assert [*operations(code)] == [(step.opname, step.arg) for step in instructions(code)]
