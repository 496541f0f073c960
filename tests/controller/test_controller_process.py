"""What a controller process hands on to its recorder."""

from __future__ import annotations

from pathlib import Path

from parallelz.controller.options import controller_parser
from parallelz.controller.process import recorder_command
from parallelz.options.history import HistoryOptions
from parallelz.options.option import from_json
from parallelz.transport.security import new_secrets


def test_the_recorder_is_told_what_the_history_keeps(tmp_path: Path) -> None:
    args = controller_parser("test").parse_args(["--profile-dir", str(tmp_path)])
    history = HistoryOptions(store="memory", max_age_s=1.5, max_count=10, max_bytes=2000)
    command = recorder_command(args, history, new_secrets("", runtime_dir=tmp_path))
    told = command[command.index("--options") + 1]
    assert from_json(told, HistoryOptions) == history
