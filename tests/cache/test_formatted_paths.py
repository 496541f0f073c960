"""Which files the formatted strings of a function with a compiled reader may name."""

import pytest

from parallelz.serialize.fingerprints.unseen_readers import formatted_paths


@pytest.mark.parametrize(
    ("source", "patterns"),
    [
        ("read(f'w/run_{k + 1:03d}.bin')", ["w/run_*.bin"]),
        ("read(f'w/{row[\"site\"]}/{k!r}{j}.nc')", ["w/*/*.nc"]),
        ("read('w/run_{:d}.bin'.format(k))", ["w/run_*.bin"]),
        ("read('w/run_%s.bin' % (k,))", ["w/run_*.bin"]),
        ("lambda: read(f'a[1]_{k}_*.csv')", ["a[[]1]_*_*.csv"]),
        ("read(f\"select {c} from 'a_{k}.csv' join 'b.csv'\")", ["a_*.csv", "b.csv"]),
        ("read(f'{name}.csv', 'a', '.csv', 'whole.csv', f'item {k} of x.csv', f'a{k}')", []),
    ],
)
def test_a_path_needs_a_constant_start_and_a_suffix(source, patterns):
    codes = [compile(source, "script.py", "eval")]
    assert [*formatted_paths(codes, set(), ["duckdb"])] == patterns
    assert not formatted_paths(codes, set(), ["pandas"])
