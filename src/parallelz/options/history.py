"""Options of the history, and which store a name or URL means.

Users choose a store by name, or PostgreSQL by the URL of the database. The URL appears on
command lines, which everybody on a host can read, so it must not contain a password. Passwords
come from the environment or from files, which only their owner can read.
"""

from __future__ import annotations

import os
from typing import Annotated, Literal
from urllib.parse import parse_qsl, urlsplit

import msgspec

from parallelz.errors import ClusterError
from parallelz.options.option import Option
from parallelz.options.values import to_count, to_seconds, to_size

STORES = ("sqlite", "memory", "none", "postgresql")
POSTGRESQL = "postgresql"
DATABASE_VARIABLE = "PARALLELZ_DATABASE_URL"

DEFAULT_BYTES_MAX = 10**9

_SCHEMES = ("postgresql://", "postgres://")
_SECRETS = frozenset({"password", "sslpassword"})


def _to_limit(size: int | str) -> int | str:
    return "auto" if size == "auto" else to_size(size)


class HistoryOptions(msgspec.Struct, frozen=True, omit_defaults=True):
    """The history of tasks and results: where it is stored, and how much of it is kept."""

    store: Annotated[
        str,
        Option(
            f"keep the history in this store: {', '.join(STORES)}, or the URL of a PostgreSQL"
            f" database. The URL must not contain a password: put that into {DATABASE_VARIABLE}"
            " or ~/.pgpass",
            to_store,
            keyword="store",
            metavar="STORE",
        ),
    ] = "sqlite"
    max_age_s: Annotated[
        float | None,
        Option(
            "delete tasks from the history this many seconds after they ended",
            to_seconds,
            default_means="never",
            keyword="history_max_age_s",
            metavar="SECONDS",
        ),
    ] = None
    max_count: Annotated[
        int | None,
        Option(
            "delete the oldest tasks from the history when it has more than this many",
            to_count,
            default_means="no limit",
            keyword="history_max_count",
            metavar="N",
        ),
    ] = None
    max_bytes: Annotated[
        int | Literal["auto"] | None,
        Option(
            "remove the oldest arguments and results from the history when it takes more room"
            " than this, such as 500MB or 2GiB. For no limit, set None in a configuration file",
            _to_limit,
            default_means="1GB, or the history's previous limit if that was higher",
            accepts=int | str | None,
            keyword="history_max_bytes",
            metavar="SIZE",
        ),
    ] = "auto"

    @property
    def bytes_max(self) -> int | None:
        """The history's size limit in bytes, with "auto" read as 1 GB; None means no limit.

        For a history that has had a limit before, call `following` first.
        """
        return DEFAULT_BYTES_MAX if self.max_bytes == "auto" else self.max_bytes

    def following(self, earlier_bytes_max: int | None) -> HistoryOptions:
        """Return these options for reopening a history whose limit was `earlier_bytes_max`.

        If the user has set no ``max_bytes``, the limit becomes the higher of the earlier one
        and the default, so that a default never deletes results. None means that there was no
        limit.
        """
        if self.max_bytes != "auto":
            return self
        limit = None if earlier_bytes_max is None else max(earlier_bytes_max, DEFAULT_BYTES_MAX)
        return msgspec.structs.replace(self, max_bytes=limit)

    @property
    def has_limits(self) -> bool:
        """Whether the history has a limit of age, count or size, and so deletes old data."""
        return (self.max_age_s, self.max_count, self.max_bytes) != (None, None, None)


NO_LIMITS = HistoryOptions(max_bytes=None)


def is_postgresql(store: str) -> bool:
    """Return whether the option `store` puts the task history into a PostgreSQL database."""
    return store == POSTGRESQL or store.startswith(_SCHEMES)


def to_store(text: str) -> str:
    """Check the user's choice of where to store the task history, and return it unchanged.

    It does not connect to a database.
    """
    if text in STORES and text != POSTGRESQL:
        return text
    if not is_postgresql(text):
        # Otherwise it may contain a password.
        called = f" called {text!r}" if text.isalnum() else ""
        raise ClusterError(
            f"there is no store{called}; choose one of {', '.join(STORES)}, or"
            " postgresql://host/database"
        )
    if text != POSTGRESQL and _has_password(text):
        raise ClusterError(
            "the URL of a database must not contain a password here, because everybody could"
            f" read it; put the whole URL into the environment variable {DATABASE_VARIABLE} and"
            f" name only {POSTGRESQL!r}, or put the password into ~/.pgpass"
        )
    try:
        check_conninfo(conninfo_of(text))
    except ImportError as error:
        raise ClusterError(
            f'the store {POSTGRESQL!r} needs psycopg ({error}): pip install "psycopg[binary]"'
        ) from error
    return text


def conninfo_of(store: str) -> str:
    """Return the connection string for the PostgreSQL database that the option `store` names.

    If it is "", libpq uses its own settings, such as ``PGHOST``.
    """
    return os.environ.get(DATABASE_VARIABLE, "") if store == POSTGRESQL else store


def _has_password(url: str) -> bool:
    parts = urlsplit(url)
    queried = {name for name, _ in parse_qsl(parts.query, keep_blank_values=True)}
    return parts.password is not None or not _SECRETS.isdisjoint(queried)


def check_conninfo(conninfo: str) -> None:
    """Raise ClusterError if a PostgreSQL URL or connection string is malformed.

    The message never contains a password, whereas the error of a connection might show one.
    """
    # Not at the top: psycopg is slow to import, seldom needed and may be missing.
    import psycopg
    from psycopg.conninfo import conninfo_to_dict

    # libpq cuts a password at an unescaped special character. Then the rest of it looks like an
    # invalid port, host or database, and would appear in the error of the first connection.
    try:
        given = conninfo_to_dict(conninfo)
        ports = str(given.get("port") or "").split(",")
        names = (str(given.get("host") or "")[1:], str(given.get("dbname") or ""))
        makes_sense = all(
            port == "" or (port.isascii() and port.isdecimal()) for port in ports
        ) and not any("@" in name for name in names)
    except psycopg.Error:
        makes_sense = False
    if not makes_sense:
        raise ClusterError(
            "the address of the PostgreSQL database is invalid; a URL looks like"
            " postgresql://user@host:port/database, with special characters written as %XX"
        )
