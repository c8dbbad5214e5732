"""``novacron-admin@.service``: serves one request of a member of the administrators' group.

systemd starts it as root, with the connection as standard input. The kernel identifies the caller.
The command runs as the node's user, but opens the files given as arguments as the caller.
"""

from __future__ import annotations

import argparse
import array
import json
import os
import signal
import socket
import struct
import sys
import threading
from collections.abc import Sequence
from contextlib import suppress
from typing import Any

from novacron.cli import main as run_command_line
from novacron.cli.admin.channel import lookup_admin_group
from novacron.cli.admin.dispatch import node_user
from novacron.cli.finalizers import guard_finalizers
from novacron.cli.local_node import describe_access
from novacron.config.provenance import Override
from novacron.pacing.timeouts import hang_timeout
from novacron.system import exits, installation, locales, rights

_SO_PEERGROUPS = 59
_GROUPS_BYTES = 1024  # The largest buffer that Python's getsockopt accepts: 256 groups.
_MAX_REQUEST_BYTES = 4 * 1024 * 1024
_REQUEST_TIMEOUT_SECONDS = hang_timeout(30.0)


def main() -> int:
    """Check the caller's group, serve its request and return the service's exit status."""
    connection = socket.socket(fileno=os.dup(0))
    caller, group = _socket_peer_user(connection), lookup_admin_group()
    node = node_user(installation.DATA_DIRECTORY)
    # The socket's mode enforces this too, but may have been changed.
    if group is None or group.gr_gid not in (caller.gid, *caller.groups):
        print(f"uid {caller.uid} is not in the group {installation.ADMIN_GROUP}", file=sys.stderr)
        return exits.FAILED
    if node is None:
        print(f"{installation.DATA_DIRECTORY} is not owned by the node's user", file=sys.stderr)
        return exits.FAILED
    connection.settimeout(_REQUEST_TIMEOUT_SECONDS)
    _, (*streams, directory), _, _ = socket.recv_fds(connection, 1, 4)
    request = _read_json_request(connection)
    connection.settimeout(None)
    os.environ.clear()
    os.environ.update(request["environment"])
    with rights.acting_for(rights.CommandUsers(caller, node)):
        with suppress(PermissionError):
            os.fchdir(directory)
        if "arguments" in request:
            response = {"status": _run_on_client_streams(connection, request, streams)}
        else:
            response = _describe_node_access(request["options"])
    with suppress(BrokenPipeError):
        connection.sendall(json.dumps(response).encode() + b"\n")
    return exits.OK


def _socket_peer_user(connection: socket.socket) -> rights.User:
    credentials = connection.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, 12)
    _, uid, gid = struct.unpack("iII", credentials)
    try:
        groups = connection.getsockopt(socket.SOL_SOCKET, _SO_PEERGROUPS, _GROUPS_BYTES)
    except OSError:
        # Too many groups for the buffer: look them up as a login would.
        return rights.user_by_uid(uid, gid)
    return rights.User(uid, gid, tuple(array.array("I", groups)))


def _read_json_request(connection: socket.socket) -> dict[str, Any]:
    with connection.makefile("rb") as stream:
        request: dict[str, Any] = json.loads(stream.readline(_MAX_REQUEST_BYTES))
    return request


def _describe_node_access(options: dict[str, Any]) -> dict[str, Any]:
    """Return the local node's API address, token and CA for the client's *options*."""
    args = argparse.Namespace(**options)
    args.settings = [Override(*each) for each in args.settings]
    return describe_access(args)


def _run_on_client_streams(
    connection: socket.socket, request: dict[str, Any], streams: Sequence[int]
) -> int:
    """Run the requested command on the client's stdin, stdout and stderr; return its status."""
    for number, stream in enumerate(streams):
        os.dup2(stream, number)
        os.close(stream)
    # Python chose the buffering for the journal, and the caller may have a terminal.
    sys.stdout.reconfigure(line_buffering=os.isatty(1))  # type: ignore[union-attr]
    locales.set_up_output(request.get("encoding", "utf-8"))
    guard_finalizers()
    signal.signal(signal.SIGINT, signal.default_int_handler)
    threading.Thread(target=_relay_ctrl_c_from_client, args=(connection,), daemon=True).start()
    try:
        return run_command_line(request["arguments"])
    finally:
        signal.signal(signal.SIGINT, signal.SIG_IGN)
        with suppress(OSError):
            sys.stdout.flush()


def _relay_ctrl_c_from_client(connection: socket.socket) -> None:
    """Raise SIGINT for each Ctrl-C that the CLI client forwards, and SIGTERM if it disconnects."""
    main_thread = threading.main_thread().ident or 0
    with suppress(OSError):
        while connection.recv(1):
            signal.pthread_kill(main_thread, signal.SIGINT)
    # The client was killed or lost its terminal: terminate the command too.
    os.kill(os.getpid(), signal.SIGTERM)


if __name__ == "__main__":
    locales.ensure_utf8_mode()
    sys.exit(main())
