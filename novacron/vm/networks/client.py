"""The node's side of the network service."""

from __future__ import annotations

import array
import contextlib
import os
import socket
from pathlib import Path
from typing import Any

import trio

from novacron.unix_sockets import connect_socket
from novacron.vm.errors import VmUnavailableError
from novacron.vm.networks import messages
from novacron.vm.networks.messages import UNIT, OpenTap, Ping, Request, Status

RESTART_SECONDS = 5.0
"""How long a service that is not there is waited for: it may be starting."""
RESPONSE_SECONDS = 30.0
RETRY_SECONDS = 0.1


class NetworkService:
    """Every method raises VmUnavailableError, or the VmInvalidError that the service reports."""

    def __init__(self, path: Path) -> None:
        self._path = path

    async def ping(self) -> Status:
        result, _ = await self._ask(Ping())
        return Status._read(result)

    async def open_tap(self, bridge: str) -> int:
        """The descriptor of a new tap on *bridge*, which the caller closes."""
        _, descriptors = await self._ask(OpenTap(bridge))
        if not descriptors:
            raise VmUnavailableError(
                f"cannot connect a VM to {bridge}",
                why="the tap did not arrive, as when the node has too many open files",
                remedy="restart the node; VMs keep running",
            )
        return descriptors[0]

    async def _ask(self, request: Request) -> tuple[dict[str, Any], list[int]]:
        give_up = trio.current_time() + RESTART_SECONDS
        with trio.move_on_after(RESPONSE_SECONDS):
            while True:
                try:
                    return await self._exchange(request)
                except (FileNotFoundError, ConnectionError, BlockingIOError) as exc:
                    # Asking again is safe: a tap that nobody received is gone.
                    if trio.current_time() >= give_up:
                        raise self._unreachable(exc.strerror or str(exc)) from exc
                except (OSError, ValueError) as exc:
                    raise self._unreachable(str(exc)) from exc
                await trio.sleep(RETRY_SECONDS)
        raise self._unreachable(f"no response within {RESPONSE_SECONDS:g} s")

    async def _exchange(self, request: Request) -> tuple[dict[str, Any], list[int]]:
        with await connect_socket(self._path, socket.SOCK_SEQPACKET) as connection:
            # A service that refuses this user hangs up without reading. The kernel reports that first,
            # once, and then hands over the refusal.
            with contextlib.suppress(ConnectionError):
                await connection.send(messages.encode_request(request))
            try:
                packet, descriptors = await _receive(connection)
            except ConnectionResetError:
                packet, descriptors = await _receive(connection)
        try:
            if not packet:
                raise ConnectionResetError("the service hung up")
            return messages.decode_response(packet), descriptors
        except BaseException:
            for descriptor in descriptors:
                os.close(descriptor)
            raise

    def _unreachable(self, cause: str) -> VmUnavailableError:
        return VmUnavailableError(
            "cannot reach the network service, which connects VMs to bridges",
            why=f"{self._path}: {cause}",
            remedy=f"systemctl restart {UNIT}; if there is no such unit, install it from "
            "configs/systemd and run systemctl daemon-reload first",
            key="vm.network_service",
        )


async def _receive(connection: trio.socket.SocketType) -> tuple[bytes, list[int]]:
    descriptors = array.array("i")
    packet, control, _, _ = await connection.recvmsg(
        messages.LONGEST_MESSAGE_BYTES,
        socket.CMSG_LEN(descriptors.itemsize),
        socket.MSG_CMSG_CLOEXEC,
    )
    for level, kind, data in control:
        if (level, kind) == (socket.SOL_SOCKET, socket.SCM_RIGHTS):
            descriptors.frombytes(data)
    return packet, list(descriptors)
