"""The secrets of a cluster, and the files that contain them.

`ClusterSecrets` has all of them, for the controller. The process that starts a controller first
creates and writes them (`write_secrets`), so that engines and clients can start at the same
time. Each role has its own token and, with TCP, its own CURVE key pair. A peer only reads the
file of its role.
"""

from __future__ import annotations

import contextlib
import json
import os
import secrets
import shutil
import socket
from pathlib import Path
from typing import Literal

import msgspec
from msgspec.structs import replace

from parallelz import settings
from parallelz.errors import ClusterError, ConnectionFileError
from parallelz.protocol.connection import ConnectionInfo, Heartbeat
from parallelz.protocol.envelope import DECODE_ERRORS
from parallelz.system import files
from parallelz.system.files import open_fd, privacy
from parallelz.system.files.text_files import NOT_UTF8
from parallelz.system.memory.mappings import MAPS_FILES
from parallelz.system.sockets import HAS_UNIX_SOCKETS
from parallelz.transport.addresses import (
    LOOPBACK,
    THIS_HOST,
    Listening,
    NetworkOptions,
    listening,
)
from parallelz.transport.sockets import host_id
from parallelz.transport.unix import is_supported

USUAL_HEARTBEAT = Heartbeat()


class ClusterSecrets(msgspec.Struct):
    """The addresses, keys and tokens with which a controller listens and checks its peers.

    `infos` has the content of each role's connection file; a peer gets only that of its own
    role.
    """

    cluster_id: str
    # That for its own host comes first, because CURVE applies from the first port on.
    bind_urls: list[str]
    server_secret_key: str  # "" without TCP
    infos: dict[str, ConnectionInfo]  # the content of each connection file, by role

    @property
    def heartbeat(self) -> Heartbeat:
        """How often the cluster's connections are checked, and when a silent one is dead."""
        return next((info.heartbeat for info in self.infos.values()), Heartbeat())

    @property
    def has_plain_socket(self) -> bool:
        """Whether the controller listens on a plain Unix socket, in addition to ZeroMQ."""
        return any(info.has_plain_socket for info in self.infos.values())


def new_secrets(
    cluster_id: str,
    runtime_dir: Path,
    network: NetworkOptions = THIS_HOST,
    heartbeat: Heartbeat = USUAL_HEARTBEAT,
    kept: ClusterSecrets | None = None,
) -> ClusterSecrets:
    """Return the secrets for a controller that starts on this host.

    Parameters
    ----------
    runtime_dir
        An existing private directory for the socket file. Shared memory uses a directory with
        the same name, and `remove_runtime_dir` removes both.
    network
        Where the controller listens for other hosts. Processes on its own host use the socket
        file.
    kept
        Those of an earlier controller, whose keys and addresses stay. None: create new ones.

    Raises
    ------
    ClusterError
        If `network` contradicts the addresses that stay.
    """
    cluster = kept or _drawn(cluster_id, runtime_dir, network)
    there = next((Listening.of(url) for url in cluster.bind_urls[1:]), Listening("", 0))
    is_elsewhere = kept and network.ip and not there.is_that_of(network.ip)
    if is_elsewhere or (kept and network.port not in (0, there.port)):
        where = f"{there.ip} port {there.port}" if there.ip else "this host only"
        raise ClusterError(
            f"the connection files to be used again are for {where}: leave out --ip and"
            " --port, or --reuse to begin with new files"
        )
    shared_memory = settings.shared_memory_dir(runtime_dir_of(cluster))
    here = {
        "has_plain_socket": is_supported(),
        "tcp_urls": there.reachable_urls(network.location) if there.ip else [],
        "host": socket.gethostname(),
        "host_id": host_id(),
        "shared_memory": str(shared_memory)
        if MAPS_FILES and shared_memory.parent.is_dir()
        else "",
        "heartbeat": heartbeat,
    }
    infos = {role: replace(info, **here) for role, info in cluster.infos.items()}
    return replace(cluster, infos=infos)


def _key_pair() -> tuple[bytes, bytes]:
    import zmq  # a local cluster needs no keys

    return zmq.curve_keypair()


def _drawn(cluster_id: str, runtime_dir: Path, network: NetworkOptions) -> ClusterSecrets:
    """Generate new random tokens and keys for a cluster, and choose its addresses to listen on.

    The fields that describe the controller's host stay empty; `new_secrets` fills them in.
    """
    has_keys = bool(network.ip) or not HAS_UNIX_SOCKETS
    if HAS_UNIX_SOCKETS:
        bind_urls = [f"ipc://{runtime_dir / 'controller.sock'}"]
    else:
        bind_urls = [listening(LOOPBACK, 0).url]
    if network.ip:
        bind_urls.append(listening(network.ip, network.port).url)
    server_public, server_secret = _key_pair() if has_keys else (b"", b"")
    infos: dict[str, ConnectionInfo] = {}
    for role in ("client", "engine", "recorder"):
        public, secret = _key_pair() if has_keys else (b"", b"")
        infos[role] = ConnectionInfo(
            cluster_id=cluster_id,
            role=role,
            token=secrets.token_hex(24),
            ipc_url=bind_urls[0],
            runtime_dir="" if HAS_UNIX_SOCKETS else str(runtime_dir),
            host="",
            host_id="",
            server_key=server_public.decode(),
            public_key=public.decode(),
            secret_key=secret.decode(),
        )
    return ClusterSecrets(cluster_id, bind_urls, server_secret.decode(), infos)


def runtime_dir_of(cluster: ClusterSecrets) -> Path:
    """Return the private directory that a cluster has on its controller's host.

    It holds the controller's socket file, if there is one, and gives the directory in shared
    memory its name. A controller that reuses these secrets must use the same directory, so that
    peers find it.
    """
    if not cluster.bind_urls[0].startswith("ipc://"):
        return Path(cluster.infos["client"].runtime_dir)
    return Path(cluster.bind_urls[0].removeprefix("ipc://")).parent


def remove_runtime_dir(runtime_dir: Path) -> None:
    """Delete the directory with a cluster's socket files, and its shared memory."""
    for path in (runtime_dir, settings.shared_memory_dir(runtime_dir)):
        shutil.rmtree(path, ignore_errors=True)


def write_secrets(cluster: ClusterSecrets, profile_dir: Path) -> None:
    """Write a cluster's connection files for clients, engines and the controller.

    The files are written atomically, and only this user can read them.
    """
    contents: dict[settings.ConnectionRole, bytes] = {
        "client": cluster.infos["client"].encode(),
        "engine": cluster.infos["engine"].encode(),
        "controller": msgspec.json.format(msgspec.json.encode(cluster), indent=2),
    }
    for role, content in contents.items():
        path = settings.connection_file(profile_dir, cluster.cluster_id, role)
        privacy.make_private_dir(path.parent, parents=True, exist_ok=True)
        write_private(path, content)


def write_private(path: Path, content: bytes, *, may_replace: bool = True) -> None:
    """Write a file that only this user can read, such as one with a cluster's keys.

    The content is written under a temporary name first, so that no reader ever sees an
    incomplete file.

    Raises
    ------
    FileExistsError
        If the file exists and `may_replace` is False. This also holds between hosts, but only
        if the file system has hard links.
    OSError
        If this fails, for example because the disk is full. The error names the file.
    """
    new = path.with_name(f".{path.name}-{secrets.token_hex(6)}")
    try:
        with open(new, "xb", opener=open_fd) as file:
            file.write(content)
        if may_replace or not _link(new, path):
            files.replace(new, path)
        else:
            files.remove(new)
    except BaseException as error:  # even a Ctrl-C must not leave an incomplete file
        with contextlib.suppress(OSError):
            new.unlink()
        if isinstance(error, OSError):
            raise OSError(error.errno, error.strerror, str(path)) from error
        raise


def _link(file: Path, name: Path) -> bool:
    """Hard-link `file` as `name`; return False if the file system has no hard links.

    Unlike a rename, this raises FileExistsError if the name is taken, so it never replaces a
    file that another process has just written.
    """
    try:
        os.link(file, name)
    except FileExistsError:
        if file.stat().st_nlink == 1:  # otherwise NFS has repeated a request that succeeded
            raise
    except OSError:
        return False
    return True


def read_secrets(profile_dir: Path, cluster_id: str) -> ClusterSecrets:
    """Read a cluster's addresses, keys and tokens from the controller's file in a profile.

    Raises
    ------
    FileNotFoundError
        If there is no such file.
    ConnectionFileError
        If other users can read or change the file, or it is invalid.
    """
    return read_secrets_file(settings.connection_file(profile_dir, cluster_id, "controller"))


def read_secrets_file(path: Path) -> ClusterSecrets:
    """Read a cluster's secrets from the controller's connection file at `path`.

    It raises the same errors as `read_secrets`.
    """
    try:
        return msgspec.convert(json.loads(read_private(path)), ClusterSecrets)
    except UnicodeDecodeError:
        raise ConnectionFileError(f"{path}: {NOT_UTF8}") from None
    except (json.JSONDecodeError, *DECODE_ERRORS) as error:
        raise ConnectionFileError(
            f"{path} was changed: {error}; start without --reuse"
        ) from error


def read_connection_file(path: Path, role: Literal["client", "engine"]) -> ConnectionInfo:
    """Return the controller's addresses and the keys from the connection file at `path`.

    Raises
    ------
    FileNotFoundError
        If there is no such file.
    ConnectionFileError
        If the file is for another role, or other users can read or change it. The message names
        it.
    """
    data = read_private(path)
    try:
        info = ConnectionInfo.decode(data)
        check_role(info, role)
    except ConnectionFileError as error:
        raise ConnectionFileError(f"{path}: {error}") from error
    return info


def check_role(info: ConnectionInfo, role: Literal["client", "engine"]) -> None:
    """Raise ConnectionFileError if a connection file's content is not meant for `role`.

    Clients and engines have separate files with different keys, which users can mix up.
    """
    if info.role != role:
        raise ConnectionFileError(
            f"this connection file is for {info.role}s; the one for {role}s lies beside it,"
            f" its name ends with -{role}.json"
        )


def read_private(path: Path) -> bytes:
    """Read a file that only this user can read and change.

    It contains keys. Anybody who can read or change them can run code here or in the cluster.

    Raises
    ------
    FileNotFoundError
        If there is no such file.
    ConnectionFileError
        If it belongs to another user, or other users can read or change it. The message says
        what to do.
    """
    with open(path, "rb", opener=open_fd) as file:
        # Check the opened file, because another one may have this name now.
        access = privacy.access_of(file.fileno())
        if not access.has_trusted_owner:
            raise ConnectionFileError(
                f"{path} belongs to another user ({access.owner}), who could let this"
                " process run anything: use a copy of your own"
            )
        if access.is_open:
            raise ConnectionFileError(
                f"{path} is open to others ({access.permissions}), and who reads it can run"
                f" code as you: run {privacy.command_to_close(path)}"
            )
        return file.read()
