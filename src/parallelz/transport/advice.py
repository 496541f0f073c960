"""Advice for messages about a running cluster: how to stop it, and what to do after an upgrade.

A bare ``ipclusterz stop`` ends the default cluster, so advice must name the one in question.
"""

from __future__ import annotations

from pathlib import Path

from parallelz import settings
from parallelz.protocol.connection import ConnectionInfo
from parallelz.system.processes.own_process import quoted_for_user

_OTHER_VERSION = "of the protocol"  # in that refusal of a controller, in every release


def as_flags(**values: str) -> str:
    """Return those of the `values` that are not empty as flags, each after a space."""
    flags = (f"--{name.replace('_', '-')}={text}" for name, text in values.items() if text)
    return "".join(f" {quoted_for_user(flag)}" for flag in flags)


def command_line(subcommand: str, **values: str) -> str:
    """Return a command of ``ipclusterz`` for a message.

    >>> command_line("stop", profile="trial", cluster_id="")
    'ipclusterz stop --profile=trial'
    """
    return f"ipclusterz {subcommand}{as_flags(**values)}"


def stop_command(profile_dir: Path, cluster_id: str) -> str:
    """Return the command that stops this cluster, and no other."""
    is_default = profile_dir == settings.profile_dir()
    profile = {} if is_default else _profile_flag(profile_dir)
    return command_line("stop", **profile, cluster_id=cluster_id)


def clean_command(profile_dir: Path) -> str:
    """Return the command that removes the files of this profile's unreachable clusters."""
    # Without a profile, even the default one, it would clean all profiles.
    return command_line("clean --force", **_profile_flag(profile_dir))


def _profile_flag(profile_dir: Path) -> dict[str, str]:
    if profile_dir in settings.profile_dirs():
        name = profile_dir.name.removeprefix("profile_")
        if profile_dir == settings.profile_dir(name):
            return {"profile": name}
    return {"profile_dir": str(profile_dir)}


def how_to_stop(info: ConnectionInfo, origin: str, remote_command: str = "") -> str:
    """Return how to stop the cluster of a client, as a phrase that begins with "run".

    `origin` is where the client has found `info`. It shows the profile only if it is the
    cluster's own connection file, and not a copy or an address. A client with ``host=`` knows
    the `remote_command` instead.
    """
    if remote_command:
        return f"run `{remote_command}`"
    profile_dir = Path(origin).absolute().parent.parent
    own_file = settings.connection_file(profile_dir, info.cluster_id, "client")
    is_in_profile = own_file == Path(origin).absolute()
    if is_in_profile and settings.cluster_file(profile_dir, info.cluster_id).exists():
        return f"run `{stop_command(profile_dir, info.cluster_id)}`"
    command = command_line("stop", profile_dir="DIRECTORY", cluster_id=info.cluster_id)
    return f"run `{command}` on {info.host}, with the directory of its profile"


def explained_refusal(reason: str, stopping: str = "stop that cluster") -> str:
    """Return a controller's `reason` to refuse a peer, with advice after an upgrade.

    The advice is added here, because the controller may be of an earlier release.
    `stopping` is a phrase such as that of `how_to_stop`.
    """
    if _OTHER_VERSION not in reason:
        return reason
    return (
        f"{reason}. A cluster keeps the version that started it, but parallelz.load still reads"
        f" its saved maps. To go on with your version, {stopping}, start a new cluster, and"
        " call resubmit of its client for unfinished maps"
    )
