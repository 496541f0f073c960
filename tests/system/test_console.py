"""What the commands write to a console of Windows."""

from __future__ import annotations

import subprocess
import sys

import pytest
from helpers_systems import OWN_TERMINAL, WINDOWS

PROGRAM = """
import ctypes, msvcrt, os, sys
from parallelz.system.output.streams import outlive_readers
os.dup2(os.open("CONOUT$", os.O_RDWR), 1)
sys.stdout = open(1, "w", closefd=False)
outlive_readers()
print("Zoë π")
shown = ctypes.create_unicode_buffer(6)
ctypes.windll.kernel32.ReadConsoleOutputCharacterW(
    msvcrt.get_osfhandle(1), shown, 5, 0, ctypes.byref(ctypes.c_ulong())
)
print(ascii(shown.value), file=sys.stderr)
"""


@pytest.mark.process
@pytest.mark.skipif(not WINDOWS, reason="needs Windows: code pages")
def test_a_console_shows_all_letters() -> None:
    command = [sys.executable, "-c", PROGRAM]
    done = subprocess.run(command, capture_output=True, text=True, check=False, **OWN_TERMINAL)
    assert done.stderr.strip() == ascii("Zoë π")
