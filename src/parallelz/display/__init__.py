"""What the user sees of a call: its progress, its output and its errors.

==========  ==================================================================================
progress    `progress` is the bar, which `live_lines` keeps below all other output.
            `debugger_time` tells it of the debugger.
output      `echo` repeats what tasks print. `display_data`, `task_outputs` and `widgets` show
            their figures, tables and widgets.
errors      `item_notes` names the items that have failed, and `error_text` describes a failed
            call. `error_hooks` and `error_display` show it in scripts and in IPython, without
            the frames that `explained` hides.
==========  ==================================================================================

This package may import `serialize` and the layers below it, but no client, engine or transport.
Its invariants:

* It gets values and callbacks, and never a connection. So all back ends can share its texts.
* It changes no value that a task has returned. It adds notes to errors.
* tqdm, IPython and msgspec are imported only to draw a bar, a display or a widget.
"""
