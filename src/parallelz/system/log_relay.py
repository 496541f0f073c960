"""Carries the log records of tasks to the handlers of their program.

While a program has a pool or an executor, the levels of its loggers are one of the settings
that its functions bring to engines. Engines then return records with the output of each task.
"""

from __future__ import annotations

import functools
import logging
import weakref
from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import Any

Record = dict[str, Any]
"""The attributes of a `logging.LogRecord`, as text and numbers."""

users: weakref.WeakSet[object] = weakref.WeakSet()
"""The pools and executors of this program, unless their workers have its handlers."""

sinks: list[Callable[[Record], object]] = []
"""On an engine: the function that adds a record to the output of the running task."""

_PLAIN = (str, float, bool, type(None))
_FORWARDERS = {"QueueHandler", "SocketHandler"}  # with these, tasks relay their own records


def _loggers() -> dict[str, logging.Logger]:
    found = {"": logging.root, **logging.root.manager.loggerDict}
    return {
        name: each
        for name, each in found.items()
        if isinstance(each, logging.Logger) and not name.startswith("parallelz")
    }


def wanted_levels() -> dict[str, int] | None:
    """Return the levels of the loggers that have one; None if no handler wants records."""
    loggers = _loggers() if users else {}
    kinds = {type(handler) for each in loggers.values() for handler in each.handlers}
    if kinds <= {logging.NullHandler}:
        return None
    return {name: each.level for name, each in loggers.items() if each.level or not name}


def watch() -> Sequence[Callable[[], object]]:
    """Return functions whose values differ if `wanted_levels` may have changed."""
    root: Any = logging.root
    # Each `setLevel` empties the cache of all loggers.
    changes = [root.handlers.__len__, lambda: root._cache.setdefault(None, object())]
    return [users.__len__, *(changes if users else ())]


def _handlers_for(record: logging.LogRecord) -> Iterator[logging.Handler]:
    logger: logging.Logger | None = logging.getLogger(record.name)
    while logger is not None:
        yield from (each for each in logger.handlers if record.levelno >= each.level)
        logger = logger.parent if logger.propagate else None


def handle(records: Iterable[Record]) -> None:
    """Pass the records of a task to the handlers of this program."""
    for record in map(logging.makeLogRecord, records):
        logger, written = logging.getLogger(record.name), vars(record).pop("<files>", ())
        try:
            if not logger.isEnabledFor(record.levelno):
                continue
            if not written:
                logger.handle(record)
            elif logger.filter(record):
                for handler in _handlers_for(record):
                    if getattr(handler, "baseFilename", None) not in written:
                        handler.handle(record)
        except Exception:  # noqa: BLE001 - the user's filter must not cost the task's result
            _relay.handleError(record)


class _Relay(logging.Handler):
    """The handler of an engine's root logger."""

    def emit(self, record: logging.LogRecord) -> None:
        handlers = list(_handlers_for(record))
        if any(kind.__name__ in _FORWARDERS for k in handlers for kind in type(k).__mro__):
            return
        files = [each.baseFilename for each in handlers if hasattr(each, "baseFilename")]
        try:
            self.format(record)  # which sets `message` and `exc_text`
            fields = {name: _plain(value) for name, value in vars(record).items()}
            fields |= {"msg": fields["message"], "args": None, "exc_info": None}
            sinks[0](fields | {"<files>": [*map(_plain, files)]})
        except Exception:  # noqa: BLE001 - as in all handlers
            self.handleError(record)


def _plain(value: object) -> object:
    if type(value) is str:
        return value.encode(errors="backslashreplace").decode()
    is_plain = type(value) in _PLAIN or (type(value) is int and abs(value) < 2**63)
    return value if is_plain else _plain(str.__str__(str(value)))


_relay = _Relay()
_levels_before: dict[str, int] = {}  # of the loggers that `relay` has changed
_basic_config = logging.basicConfig


@functools.wraps(_basic_config)
def _configure(**options: Any) -> None:  # noqa: ANN401 - those of `basicConfig`
    # It does nothing if there is any handler, but a task may want a log file of its own.
    if logging.root.handlers != [_relay] or not options.keys() & {"filename", "handlers"}:
        return _basic_config(**options)
    options["force"] = True
    _basic_config(**options)
    return logging.root.addHandler(_relay)


def relay(levels: dict[str, int] | None) -> None:
    """Make this engine return the records of these levels; None: no more."""
    logging.root.removeHandler(_relay)
    while _levels_before:
        name, level = _levels_before.popitem()
        logging.getLogger(name).setLevel(level)
    if levels is not None and sinks:
        logging.root.addHandler(_relay)
        logging.basicConfig = _configure
        for name, level in levels.items():
            _levels_before[name] = logging.getLogger(name).level
            logging.getLogger(name).setLevel(level)
