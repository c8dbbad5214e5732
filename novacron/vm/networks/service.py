"""The network service: ``python -m novacron.vm.networks.service``, run by novacron-network.service.

It keeps no state and no descriptor of a tap, so it can be restarted under running VMs. Each request
takes a few system calls, so it serves one at a time, without an event loop.
"""

from __future__ import annotations

import argparse
import contextlib
import logging
import os
import pwd
import socket
import struct
import sys
from collections.abc import Sequence
from pathlib import Path
from typing import Any, NoReturn

from novacron import __version__, exits
from novacron.errors import NovaCronError
from novacron.vm.errors import VmInvalidError, VmUnavailableError
from novacron.vm.networks import messages, tap
from novacron.vm.networks.messages import UNIT, OpenTap, Ping, Request, Status

log = logging.getLogger("novacron.network-service")

REQUEST_TIMEOUT_SECONDS = 5.0  # bounds how long an idle client can block the others

_CREDENTIALS = struct.Struct("iII")  # struct ucred: pid, uid, gid


def respond(request: Request, node_arguments: Sequence[str]) -> tuple[dict[str, Any], list[int]]:
    """Handle a request; return its result and the descriptors to send. Raises VmError."""
    # Imported late: the configuration schema doubles the memory of a service most hosts never use.
    from novacron.vm.networks.allowed_bridges import allowed_bridges

    allowed = allowed_bridges(node_arguments)
    match request:
        case Ping():
            return Status(__version__, allowed)._asdict(), []
        case OpenTap(bridge=bridge):
            if bridge not in allowed:
                raise _bridge_not_allowed_error(bridge[:64], allowed)
            descriptor = tap.open_tap(bridge)
            log.info("created a tap device on bridge %s", bridge)
            return {}, [descriptor]


def _bridge_not_allowed_error(bridge: str, allowed: Sequence[str]) -> VmInvalidError:
    return VmInvalidError(
        f"cannot connect a VM to {bridge}",
        why="the network service allows " + (", ".join(allowed) or "no bridge"),
        remedy="list the bridge in /etc/novacron/novacron.yaml; the service does not see settings in drop-ins of novacron.service",
        key="vm.bridges",
    )


def _check_peer(connection: socket.socket, allowed_uid: int) -> None:
    """Reject clients except root and the node's user. File modes would also admit QEMU."""
    found = connection.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, _CREDENTIALS.size)
    _, uid, _ = _CREDENTIALS.unpack(found)
    if uid not in (0, allowed_uid):
        raise VmUnavailableError(
            f"the network service denied access to user {uid}",
            why=f"only root and user {allowed_uid} are allowed",
            remedy=f"pass the node's user to --allow in {UNIT}",
        )


def _serve_one(connection: socket.socket, allowed_uid: int, node_arguments: Sequence[str]) -> None:
    """Serve one request. Raises OSError if the client disconnects or times out."""
    connection.settimeout(REQUEST_TIMEOUT_SECONDS)
    try:
        _check_peer(connection, allowed_uid)
        request = messages.decode_request(connection.recv(messages.MAX_MESSAGE_BYTES))
        result, descriptors = respond(request, node_arguments)
    except NovaCronError as exc:
        log.warning("%r", str(exc))
        connection.send(messages.encode_error_response(exc))
        return
    try:
        socket.send_fds(connection, [messages.encode_success_response(result)], descriptors)
    finally:
        for descriptor in descriptors:
            os.close(descriptor)


def serve_requests_forever(
    listener: socket.socket, allowed_uid: int, node_arguments: Sequence[str]
) -> NoReturn:
    """Accept connections to the network service and serve them one at a time."""
    while True:
        connection, _ = listener.accept()
        with connection, contextlib.suppress(OSError):
            _serve_one(connection, allowed_uid, node_arguments)


def _listen_on_unix_socket(path: Path) -> socket.socket:
    listener = socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET)
    if path.is_socket():
        path.unlink()
    listener.bind(str(path))
    # The directory's permissions and _check_peer control access.
    path.chmod(0o666)
    listener.listen()
    return listener


def main() -> int:
    """Run the network service, which creates tap devices for an unprivileged node."""
    parser = argparse.ArgumentParser(
        prog="python -m novacron.vm.networks.service",
        description="Create tap devices for a NovaCron node that has no privileges.",
    )
    parser.add_argument(
        "--allow", required=True, metavar="USER", help="user allowed to request tap network devices"
    )
    parser.add_argument(
        "socket", type=Path, metavar="SOCKET", help="Unix socket that this tap service listens on"
    )
    parser.add_argument(
        "node_arguments",
        nargs=argparse.REMAINDER,
        metavar="ARGUMENT",
        help="the node's arguments; --config and --set among them may set vm.bridges",
    )
    args = parser.parse_args()
    logging.basicConfig(level=logging.INFO, format="%(message)s")
    try:
        allowed_uid = pwd.getpwnam(args.allow).pw_uid
    except KeyError:
        parser.error(f"user {args.allow} does not exist")
    try:
        listener = _listen_on_unix_socket(args.socket)
    except OSError as exc:
        log.error("cannot listen on %s: %s", args.socket, exc.strerror or exc)
        return exits.FAILED
    serve_requests_forever(listener, allowed_uid, args.node_arguments)


if __name__ == "__main__":
    sys.exit(main())
