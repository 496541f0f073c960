"""The keywords of ipyparallel that have another name here, or are not needed."""

from __future__ import annotations

import re
from collections.abc import Callable
from functools import wraps
from pathlib import Path
from typing import Any

Alias = Callable[[Any, dict[str, Any]], None]
"""Given the value of a keyword, changes the other keywords of the call."""


def _ignore(value: object, keywords: dict[str, Any]) -> None:
    """Accept a keyword of ipyparallel and do nothing, because it has no effect on results."""


def _renamed(name: str) -> Alias:
    def rename(value: object, keywords: dict[str, Any]) -> None:
        if keywords.get(name) is not None:
            raise TypeError(f"{name} is given twice, once under its name in ipyparallel")
        keywords[name] = value

    return rename


def launcher_name(value: object) -> str:
    """Convert ipyparallel's name for a launcher into our short, lowercase one.

    For example, "MPI" and "ipyparallel.cluster.launcher.MPIEngineSetLauncher" both give "mpi".
    """
    short = re.sub(r"(?:\w+\.)*(\w+)(?:EngineSet|Controller)Launcher", r"\1", str(value))
    return short.lower().replace("mpiexec", "mpi")


def _choose_profile(ipython_dir: str, keywords: dict[str, Any]) -> None:
    if not keywords.get("profile_dir"):
        profile = keywords.pop("profile", None) or "default"
        keywords["profile_dir"] = Path(ipython_dir, f"profile_{profile}")


def _refused(advice: str) -> Alias:
    def refuse(value: object, keywords: dict[str, Any]) -> None:
        if value:
            raise TypeError(advice)

    return refuse


_ALIASES: dict[str, dict[str, Alias]] = {
    "AsyncResult.wait_interactive": {"widget": _ignore},
    "Client.__init__": {
        "context": _ignore,
        "debug": _ignore,
        "ipython_dir": _choose_profile,
        "paramiko": _ignore,
        "password": _refused(
            "Client() takes no password: ssh must log in with a key (sshkey=...), an agent or a"
            " master connection"
        ),
        "url_file": _renamed("connection_info"),
    },
    "Client.close": {"linger": _ignore},
    "Client.get_result": {"indices_or_msg_ids": _renamed("ids")},
    "Cluster.__init__": {
        "controller_args": _refused(
            "Cluster() takes no controller_args: use keywords, such as controller_ip='*' for"
            " --ip=* and store='none' for --nodb"
        ),
        "controller_launcher_class": _renamed("controller"),
        "delay": _ignore,
        "engine_launcher_class": _renamed("engines"),
        "log": _ignore,
        "log_level": _ignore,
        "send_engines_connection_env": _ignore,
    },
    "Cluster.from_file": {"cluster_file": _renamed("file"), "log_level": _ignore},
    "View.get_result": {"indices_or_msg_ids": _renamed("ids")},
}


def ipyparallel_keywords[**P, R](method: Callable[P, R]) -> Callable[P, R]:
    """Decorate a method so that it also accepts ipyparallel's names for its keywords.

    For example, ``Client(url_file=...)`` becomes ``Client(connection_info=...)``.
    """
    aliases = _ALIASES[method.__qualname__]

    @wraps(method)
    def translated(*args: P.args, **keywords: P.kwargs) -> R:
        for name in aliases.keys() & keywords:
            if (value := keywords.pop(name)) is not None:
                aliases[name](value, keywords)
        return method(*args, **keywords)

    return translated
