"""Shows the widgets that the bare forks of a kernel have sent; see `notebook`."""

from __future__ import annotations

import msgspec

from parallelz.display.display_data import WIDGET_VIEW
from parallelz.display.task_outputs import WidgetEcho
from parallelz.display.widgets import WidgetViews
from parallelz.protocol.messages import WidgetsChanged


class TaskWidgets:
    """The kernel's copies of the widgets of one map."""

    def __init__(self) -> None:
        self._views = WidgetViews(lambda _: None)  # no task waits for the user's input
        self._echo = WidgetEcho()

    def take(self, news: WidgetsChanged | bytes) -> None:
        if isinstance(news, WidgetsChanged):
            self._views.take(news)
        elif WIDGET_VIEW in (display := msgspec.msgpack.decode(news))["data"]:
            self._echo.show(display)

    def finish(self) -> None:
        self._echo.finish()
