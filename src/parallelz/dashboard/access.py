"""Authentication: only those who know the dashboard's token may see it.

Every request carries the token in a header that pages of other sites cannot add. There are no
cookies, so no other page can forge a request. Host names are checked as well, to prevent DNS
rebinding. Metrics scrapers send the token in their own ways.
"""

from __future__ import annotations

import ipaddress
import os
import secrets
from collections.abc import Iterable, Mapping
from pathlib import Path

from parallelz.errors import ClusterError
from parallelz.transport.security import read_private, write_private

TOKEN_HEADER = "x-parallelz-token"
TOKEN_LENGTH_MIN = 20
_JUPYTER_VARIABLES = ("JPY_PARENT_PID", "JUPYTER_SERVER_URL", "JUPYTERHUB_SERVICE_PREFIX")


class Access:
    """Decides which HTTP requests may see the dashboard, by their token and host name.

    Parameters
    ----------
    host_names
        Names by which browsers may reach the server, besides ``localhost`` and any IP address.
        None: any name, for a server behind a proxy.
    token
        The secret that requests need. "": a new one.
    """

    def __init__(self, host_names: Iterable[str] | None = (), token: str = "") -> None:
        self.token = token or secrets.token_urlsafe(32)
        self._host_names = (
            None if host_names is None else {"localhost", *map(str.lower, host_names)}
        )
        self._once = ""

    def single_use_code(self) -> str:
        """Return a new code that `exchange` trades for the token once; earlier codes expire.

        The browser is opened with this code instead of the token, because other users of this
        host can read its command line.
        """
        self._once = secrets.token_urlsafe(32)
        return self._once

    def exchange(self, code: str) -> str | None:
        """Trade a single-use code for the dashboard's token; None if it is wrong or used."""
        expected, given = self._once.encode(), code.encode(errors="replace")
        if not expected or not secrets.compare_digest(expected, given):
            return None
        self._once = ""
        return self.token

    def knows_host(self, host: str) -> bool:
        """Return whether the value of a ``Host`` header means this server."""
        if self._host_names is None:
            return True
        name = _name_in(host)
        return name in self._host_names or _is_address(name)

    def refusal(self, headers: Mapping[str, str]) -> str:
        """Return why an HTTP request with these headers is refused, or "" if it is allowed."""
        if not self._is_token(headers.get(TOKEN_HEADER, "")):
            return "the token in the address is wrong; use the address that the dashboard shows"
        origin = headers.get("origin", "")
        if origin and _name_in(origin.partition("://")[2]) != _name_in(headers.get("host", "")):
            return "another site has asked"
        return ""

    def admits_scraper(self, headers: Mapping[str, str], in_address: str) -> bool:
        """Return whether a request for the metrics, as from Prometheus, has the right token.

        Parameters
        ----------
        in_address
            The token in the address. It is only used without an ``Authorization`` header.
        """
        scheme, _, bearer = headers.get("authorization", "").partition(" ")
        return self._is_token(bearer.strip() if scheme.lower() == "bearer" else in_address)

    def _is_token(self, given: str) -> bool:
        return secrets.compare_digest(self.token.encode(), given.encode(errors="replace"))


def kept_token(path: Path) -> str:
    """Return the dashboard's secret token from a file; write a new one if there is no file.

    The token thus stays the same after a restart, and bookmarks keep working.

    Raises
    ------
    ClusterError
        If the file is too short for a secret, or other users can read it.
    """
    if not path.exists():
        write_private(path, f"{secrets.token_urlsafe(32)}\n".encode())
    token = read_private(path).decode(errors="replace").strip()
    if len(token) < TOKEN_LENGTH_MIN or not token.isascii() or not token.isprintable():
        raise ClusterError(
            f"{path} holds no token, which is one line of at least {TOKEN_LENGTH_MIN} letters"
            " and digits. Name a file that does not exist yet, and the dashboard writes one"
        )
    return token


def is_in_jupyter() -> bool:
    """Return whether this process runs under a Jupyter server, judging by its environment.

    The browser may then reach the dashboard through Jupyter's proxy, under a host name that is
    unknown here. So the dashboard accepts any host name, unless the user has listed some.
    """
    return any(name in os.environ for name in _JUPYTER_VARIABLES)


def _name_in(host: str) -> str:
    """Return the host name or IP address in an HTTP ``Host`` value, without the port.

    For example, ``Node1:8790`` gives ``node1``, and ``[::1]:8790`` gives ``::1``.
    """
    if host.startswith("["):
        return host[1:].partition("]")[0]
    return host.partition(":")[0].lower()


def _is_address(name: str) -> bool:
    try:
        ipaddress.ip_address(name)
    except ValueError:
        return False
    return True
