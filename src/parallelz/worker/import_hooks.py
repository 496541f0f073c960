"""Sets up IPython, matplotlib, widgets and `SharedMemory` when a task imports them.

From then on tasks can display rich output, and matplotlib draws its figures for that. Engines
do not import these libraries at their start, because that would take longer than all the rest.
"""

from __future__ import annotations

import functools
import os
import sys
from typing import Any

from parallelz.ipython_shell import running_shell
from parallelz.seeds.randomness import prevent_seeding_on_import
from parallelz.system.machine.gpu_libraries import GPU_LIBRARIES, GpuLibrary
from parallelz.system.memory import shared_blocks
from parallelz.system.python import internals
from parallelz.system.python.after_import import call_after_import
from parallelz.system.unsharing.kernel import sparing_open_figures
from parallelz.worker import lifecycle
from parallelz.worker.namespace import current_shell
from parallelz.worker.notebook.returned_figures import track_figures

INLINE_BACKEND = "module://matplotlib_inline.backend_inline"


def watch_imports() -> None:
    """Adapt libraries to running in a worker, now or as soon as a task imports them.

    A fork of the program leaves IPython, matplotlib and widgets as they are in the program,
    unless that is a notebook's kernel.
    """
    prevent_seeding_on_import()
    for name, library in GPU_LIBRARIES.items():
        if library.sharing:
            call_after_import(name, functools.partial(_share_gpu, library), now=True)
    if lifecycle.program is not None:  # its libraries behave as in the program
        if not internals.has_resource_tracker():  # otherwise the program's tracker knows all
            call_after_import(
                "multiprocessing.shared_memory", untrack_attached_blocks, now=True
            )
        if lifecycle.program.is_kernel:
            _take_over_from_kernel()
        return
    call_after_import("IPython", current_shell, now=True)
    call_after_import("matplotlib", _draw_inline, now=True)
    call_after_import("matplotlib.figure", track_figures, now=True)
    call_after_import("comm", _connect_widgets, now=True)
    call_after_import("multiprocessing.shared_memory", untrack_attached_blocks, now=True)
    if "__mp_main__" in sys.modules:  # multiprocessing's name for the main module of its import
        sys.modules["__mp_main__"] = sys.modules["__main__"]


def _share_gpu(library: GpuLibrary) -> None:
    """Keep a library from taking most of the GPU's memory, unless the user has chosen."""
    from parallelz.system.machine.gpus import has_gpu  # other workers need not import it

    names = (*dict(library.sharing), *library.choices)
    if has_gpu() and not any(name in os.environ for name in names):
        from parallelz.worker.program_packages import program

        os.environ.update(library.sharing)
        if program.variables is not None:  # or it would count as a task's change
            program.variables.update(library.sharing)


def _take_over_from_kernel() -> None:
    """In a fork of a kernel, send displays, figures and new widgets to the client.

    The inherited shell would send them to the kernel's sockets, so it becomes an engine's.
    """
    import asyncio  # slow, but the kernel has imported it

    asyncio.set_event_loop(asyncio.new_event_loop())  # the inherited one runs the kernel
    shell = running_shell()
    pyplot: Any = sys.modules.get("matplotlib.pyplot")
    show_figures = internals.figure_hook(shell)
    current_shell(shell)
    if pyplot is not None and internals.has_live_figures(shell):  # which end with this worker
        pyplot.switch_backend(INLINE_BACKEND)
        pyplot.ion()
        show_figures = sys.modules[INLINE_BACKEND.removeprefix("module://")].flush_figures
    if show_figures is not None:
        shell.events.register("post_execute", sparing_open_figures(show_figures))
    if pyplot is not None:
        pyplot.show = sparing_open_figures(pyplot.show, shows_current=True)
    call_after_import("matplotlib.figure", track_figures, now=True)
    call_after_import("comm", _connect_widgets, now=True)


def _draw_inline() -> None:
    """Make `plt.show()` display figures, because engines have no screen."""
    import matplotlib

    matplotlib.use(INLINE_BACKEND)


def _connect_widgets() -> None:
    """Make the Jupyter widgets that tasks create talk to the notebook of their client."""
    from parallelz.worker.widgets import comms

    comms.connect()


def untrack_attached_blocks() -> None:
    """Change `SharedMemory` so that attaching a block does not make it this engine's own.

    This keeps the `SharedMemory` blocks of the user's program when an engine ends. When a
    process exits, Python unlinks each block that it opened, even one that another process
    created. In a pool, that happens when the program exits, but engines exit earlier. So
    engines unlink only the blocks that they created.
    """
    if not shared_blocks.ARE_TRACKED:
        return
    from multiprocessing import shared_memory

    kind: Any = shared_memory.SharedMemory
    attach, unlink = kind.__init__, kind.unlink

    @functools.wraps(attach)
    def attach_only(
        self: Any,  # noqa: ANN401 - a `SharedMemory`
        name: str | None = None,
        create: bool = False,  # noqa: FBT001, FBT002 - as Python has it
        *args: object,
        **options: object,
    ) -> None:
        attach(self, name, create, *args, **options)
        if not create:
            internals.set_tracked(self, is_tracked=False)

    @functools.wraps(unlink)
    def unlink_known(self: Any) -> None:  # noqa: ANN401 - as above
        internals.set_tracked(self, is_tracked=True)  # what is forgotten now
        unlink(self)

    kind.__init__, kind.unlink = attach_only, unlink_known
