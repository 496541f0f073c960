"""Pickles what neither pickle nor cloudpickle can, with dill if the user chooses it.

dill gets the whole object after the other picklers have failed. So everything that does not
need dill is sent as usual: without copies, and with functions that use the engine's namespace.
"""

from __future__ import annotations

import pickle
import sys
from collections.abc import Callable

from parallelz.serialize.reducers.code import PYTHON, check_python
from parallelz.serialize.reducers.table import made_by

_dumps: Callable[[object], bytes] | None = None
_loads: Callable[[bytes], object] | None = None


def use_dill() -> None:
    """Use dill, in this process, for objects that cannot be pickled otherwise.

    dill must also be installed on the receiving side; see `DirectView.use_dill`.

    Raises
    ------
    ImportError
        If dill is not installed here.
    """
    global _dumps, _loads
    try:
        import dill
    except ImportError:
        raise ImportError(
            f"dill is not installed for {sys.executable}; run `pip install dill` here and on"
            " the hosts of the engines"
        ) from None
    _dumps, _loads = dill.dumps, dill.loads


def use_cloudpickle() -> None:
    """Use only pickle and cloudpickle, which is the default."""
    global _dumps, _loads
    _dumps = _loads = None


def use_pickle() -> None:
    """Do the same as `use_cloudpickle`, which functions without a module need anyway."""
    use_cloudpickle()


def dump_with_dill(obj: object) -> bytes | None:
    """Return the object pickled by dill, or None if dill was not chosen."""
    if _dumps is None or _loads is None:
        return None
    return pickle.dumps(made_by(_load_otherwise, PYTHON, _loads, _dumps(obj)), 5)


def _load_otherwise(python: str, loads: Callable[[bytes], object], data: bytes) -> object:
    check_python(python)  # dill has usually pickled code
    return loads(data)
