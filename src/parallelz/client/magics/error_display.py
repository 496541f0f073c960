"""Shows errors in IPython with the user's frames, and none of parallelz.

Most errors of parallelz define their own IPython traceback. This module handles remote errors,
and the built-in ones that a call raises when it times out or is interrupted.
"""

from __future__ import annotations

import traceback
from pathlib import Path
from types import TracebackType
from typing import Any

import IPython

from parallelz.client.magics.failure_report import coloured
from parallelz.client.magics.remote_traceback import remote_traceback
from parallelz.errors import (
    PACKAGE_DIR,
    AlreadyDisplayedError,
    RemoteError,
    has_our_frames,
    rendered_traceback,
)
from parallelz.ipython_shell import with_names_of_cells

KINDS = (RemoteError, TimeoutError, KeyboardInterrupt)


def show_users_lines(shell: Any) -> None:  # noqa: ANN401 - the shell of IPython
    """Change how a shell shows errors of these kinds, unless its user has done so."""
    if not shell.custom_exceptions:
        shell.set_custom_exc(KINDS, _show)


def _show(
    shell: Any,  # noqa: ANN401
    kind: type[BaseException],
    error: BaseException,
    trace: TracebackType | None,
    tb_offset: int | None = None,
) -> None:
    if isinstance(error, RemoteError) and not isinstance(error, AlreadyDisplayedError):
        text = with_names_of_cells(_text_of(error))
        has_colours = shell.colors.lower() != "nocolor"
        shell._showtraceback(kind, error, [coloured(text) if has_colours else text])
    elif hasattr(error, "_render_traceback_"):
        shell._showtraceback(kind, error, error._render_traceback_())
    elif has_our_frames(trace):
        shell._showtraceback(kind, error, rendered_traceback(error))
    else:
        shell.showtraceback((kind, error, trace), tb_offset=tb_offset)


def _text_of(error: RemoteError) -> str:
    behind = error.__cause__ or (None if error.__suppress_context__ else error.__context__)
    if behind is not None and behind.__traceback__ is not None:
        return "\n".join(rendered_traceback(error))  # an error of this process led to it
    skipped = (PACKAGE_DIR, str(Path(IPython.__file__).parent))
    frames = traceback.extract_tb(error.__traceback__)
    return remote_traceback(error, [f for f in frames if not f.filename.startswith(skipped)])
