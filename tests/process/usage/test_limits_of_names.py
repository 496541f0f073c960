"""Names have a limited size, and their control characters do not reach a terminal."""

import pytest

from parallelz import Cluster, RemoteError
from parallelz.cli import ipclusterz

pytestmark = pytest.mark.process

CLEAR = "\x1b[2J\x9b"
ESCAPED = r"\x1b[2J\x9b"


@pytest.mark.parametrize(
    "option",
    [
        {"label": "x" * 10_001},
        {"labels": ["x" * 257]},
        {"labels": [str(number) for number in range(257)]},
        {"resources": {"x" * 257: 1}},
        {"tags": {"t": "x" * 1001}},
    ],
)
def test_a_name_beyond_the_limit_is_refused_briefly(rc, option):
    with pytest.raises(ValueError, match=r"limit is|at most") as caught:
        rc.load_balanced_view(**option)
    assert len(str(caught.value)) < 250


@pytest.mark.posix(reason="a name of a folder has control characters")
def test_commands_escape_paths_and_logs(tmp_path, capfd):
    profile_dir = tmp_path / f"profile{CLEAR}"
    with Cluster(n=1, profile_dir=profile_dir, startup_code=f"print({CLEAR!r}, flush=True)"):
        for command in ("status", "list", "logs"):
            assert ipclusterz.main([command, "--profile-dir", str(profile_dir)]) == 0
            shown = capfd.readouterr().out
            assert ESCAPED in shown
            assert "\x1b" not in shown


def test_the_name_of_a_function_is_escaped_in_results_and_errors(lv):
    def fail():
        raise ValueError

    fail.__name__ = f"fail{CLEAR}"
    result = lv.apply_async(fail)
    with pytest.raises(RemoteError) as caught:
        result.get()
    for shown in (repr(result), str(caught.value), repr(lv.remote()(fail))):
        assert f"fail{ESCAPED}" in shown
        assert "\x1b" not in shown
