"""A connection from the node to a port of a guest, whatever network it is on."""

from __future__ import annotations

import re
import socket
from typing import Any, Protocol

import trio

from novacron.pacing import stalls
from novacron.vm.errors import VmUnresponsiveError

CONNECT_TIMEOUT_SECONDS = 10.0
POLL_SECONDS = 0.05
KEEPALIVE_SECONDS = 15
"""Between two probes of an idle connection; the kernel gives up after nine."""

_LINE = re.compile(r"TCP\[(\w+)\]\s+\d+\s+(\S+)\s+(\d+)\s+(\S+)\s+(\d+)")


class Guest(Protocol):
    name: str
    forward_lock: trio.Lock

    async def execute(
        self, command: str, arguments: dict[str, str] = ..., *, wait_while_busy: bool = ...
    ) -> Any:
        """Run a QMP command on the VM's QEMU and return its result."""


class GuestConnection(trio.abc.HalfCloseableStream):
    """A TCP connection to a guest that distinguishes the guest's EOF from QEMU exiting."""

    def __init__(self, guest: Guest, stream: trio.SocketStream) -> None:
        self._guest = guest
        self._stream = stream
        # A guest on a bridge that loses power closes nothing.
        stream.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
        stream.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPIDLE, KEEPALIVE_SECONDS)
        stream.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPINTVL, KEEPALIVE_SECONDS)

    async def receive_some(self, max_bytes: int | None = None) -> bytes:
        """Receive data. Raises VmUnresponsiveError if QEMU exited, as after a migration."""
        if data := await self._stream.receive_some(max_bytes):
            return data
        try:
            # An exiting QEMU closes its sockets just as the guest would, but stops responding.
            await self._guest.execute("query-status")
        except VmUnresponsiveError as exc:
            raise VmUnresponsiveError(
                f"the connection to {self._guest.name} was interrupted",
                why="the VM stopped or migrated while the connection was open",
                remedy=f"see where it runs with `novacron vm show {self._guest.name}`",
            ) from exc
        return b""

    async def send_all(self, data: bytes | bytearray | memoryview) -> None:
        await self._stream.send_all(data)

    async def wait_send_all_might_not_block(self) -> None:
        await self._stream.wait_send_all_might_not_block()

    async def send_eof(self) -> None:
        await self._stream.send_eof()

    async def aclose(self) -> None:
        await self._stream.aclose()


async def open_port(
    guest: Guest, port: int, addresses: list[str], user_netdev: str | None
) -> GuestConnection:
    """Connect to a guest's TCP port via its user network, or without one at *addresses*.

    Raises VmUnresponsiveError: the connection failed.
    """
    if user_netdev is not None:
        return GuestConnection(guest, await _connect_via_hostfwd(guest, user_netdev, port))
    for address in addresses:
        try:
            with stalls.fail_after(CONNECT_TIMEOUT_SECONDS):
                return GuestConnection(guest, await trio.open_tcp_stream(address, port))
        except (OSError, trio.TooSlowError):
            continue
    raise _guest_port_unreachable_error(guest, port)


async def _connect_via_hostfwd(guest: Guest, netdev: str, port: int) -> trio.SocketStream:
    """Connect to a guest port through a temporary host forward on loopback."""
    entry = await _add_loopback_port_forward(guest, netdev, port)
    stream = None
    try:
        try:
            stream = await trio.open_tcp_stream("127.0.0.1", entry)
            # Until QEMU has accepted the connection, removing the forward would reset it.
            with stalls.fail_after(CONNECT_TIMEOUT_SECONDS):
                await _wait_for_guest(guest, stream, entry, port)
        finally:
            with trio.CancelScope(shield=True):
                await _run_human_monitor_command(
                    guest, f"hostfwd_remove {netdev} tcp:127.0.0.1:{entry}"
                )
    except BaseException as exc:
        if stream is not None:
            stream.socket.close()
        if isinstance(exc, OSError | trio.TooSlowError):
            raise _guest_port_unreachable_error(guest, port) from exc
        raise
    return stream


async def _wait_for_guest(guest: Guest, stream: trio.SocketStream, entry: int, port: int) -> None:
    """Wait until the guest has accepted a forwarded connection; the host and QEMU do so earlier."""
    while await _forwarded_tcp_state(guest, entry, port) != "ESTABLISHED":
        with trio.move_on_after(POLL_SECONDS):
            if await stream.socket.recv(1, socket.MSG_PEEK):
                return  # The guest has answered, and may have closed already.
            raise _guest_port_unreachable_error(guest, port)


async def _add_loopback_port_forward(guest: Guest, netdev: str, port: int) -> int:
    # QEMU does not say which port it chose, so the new forward must be the only new one.
    async with guest.forward_lock:
        before = {line[2] for line in await _usernet_table(guest) if line[0] == "HOST_FORWARD"}
        with trio.CancelScope(shield=True):  # Without its port, it could not be removed.
            await _run_human_monitor_command(guest, f"hostfwd_add {netdev} tcp:127.0.0.1:0-:{port}")
            after = await _usernet_table(guest)
    for state, _, entry, _, target in after:
        if state == "HOST_FORWARD" and int(target) == port and entry not in before:
            return int(entry)
    raise _guest_port_unreachable_error(guest, port)


async def _forwarded_tcp_state(guest: Guest, entry: int, port: int) -> str | None:
    """Return the TCP state of a connection forwarded to a guest port; None if it is gone."""
    for state, _, source, _, target in await _usernet_table(guest):
        if (int(source), int(target)) == (entry, port) and state != "HOST_FORWARD":
            return state
    return None


async def _usernet_table(guest: Guest) -> list[tuple[str, ...]]:
    """Return the TCP connections and port forwards of QEMU's user-mode network."""
    return _LINE.findall(await _run_human_monitor_command(guest, "info usernet"))


async def _run_human_monitor_command(guest: Guest, line: str) -> str:
    response: str = await guest.execute(
        "human-monitor-command", {"command-line": line}, wait_while_busy=False
    )
    return response


def _guest_port_unreachable_error(guest: Guest, port: int) -> VmUnresponsiveError:
    return VmUnresponsiveError(
        f"cannot connect to port {port} of {guest.name}",
        why="the guest is still booting, or nothing listens on that port",
        remedy=f"check the console: novacron vm console {guest.name}",
    )
