"""Guesses, from the names in its code, whether the function of a map writes files.

The guess only decides whether an error gets a note about incomplete files.
"""

from __future__ import annotations

import re
from types import FunctionType

from parallelz.serialize.by_value.walk import functions_in, used_by
from parallelz.serialize.bytecode import facts_of
from parallelz.serialize.modules.user_modules import is_own
from parallelz.system.signals.signal_errors import pass_on_signal_error

_WRITER = re.compile(
    r"\w*(write(?!able)|save|export|download)\w*|\w*Writer|dump|tofile|urlretrieve|extractall"
    r"|to_(csv|excel|feather|file|hdf|json|netcdf|parquet|pickle|raster|zarr)"
    r"|copy2|copyfile|copyfileobj|copytree|subprocess|Popen",
)
"""As in ``np.savetxt(...)``, ``table.to_csv(...)``, or a solver that `subprocess` starts."""

_PAIRS = ({"os", "system"}, {"shutil", "copy"}, {"shutil", "move"})
_OPENERS = frozenset(["open", "File", "Dataset", "ZipFile"])
_WRITING_MODE = re.compile(r"[wax][bt+]{0,2}|r[bt]?\+b?")
_CONSOLES = frozenset(["stdout", "stderr", "tqdm"])


def seems_to_write_files(function: object) -> bool:
    """Return whether a function or one of its helpers probably writes files."""
    try:
        return any(map(_writes, functions_in(function, used_by)))
    except Exception as error:  # noqa: BLE001 - it reads the user's objects, which may raise
        pass_on_signal_error(error)
        return False


def _writes(function: FunctionType) -> bool:
    module = function.__globals__.get("__name__")
    if not is_own(module):  # as after ``from subprocess import run``
        return module == "subprocess" or bool(_WRITER.fullmatch(function.__name__))
    facts = facts_of(function.__code__)
    words = facts.words
    if words & _OPENERS and any(map(_WRITING_MODE.fullmatch, facts.texts)):
        return True
    if words & _CONSOLES:  # as in ``sys.stderr.write(...)``
        words -= {"write"}
    return any(map(_WRITER.fullmatch, words)) or any(pair <= words for pair in _PAIRS)
