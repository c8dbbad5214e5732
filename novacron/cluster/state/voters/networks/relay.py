"""The process that carries etcd's connections over both networks. It only passes TLS through.

To the local etcd it is an HTTPS proxy, on a listening socket that it inherits. To the other members
it is etcd's port on the second address. It reads :class:`Settings` from its standard input, answers
each with a :class:`Report`, both as lines of JSON, and ends with that input.
"""

from __future__ import annotations

import contextlib
import json
import socket
import sys
from collections import Counter
from collections.abc import AsyncGenerator
from functools import partial
from typing import Final

import trio

from novacron.cluster.state.voters.networks.choice import PING_INTERVAL_SECONDS, PathChoice
from novacron.cluster.state.voters.networks.links import (
    PINGS,
    TUNNEL,
    MemberLinks,
    connect,
    tcp_socket,
)
from novacron.cluster.state.voters.proxy import (
    CONNECTED,
    UNREACHABLE,
    ConnectProxy,
    accept_connections,
    pass_through,
)
from novacron.parsing.address import join_address
from novacron.record import Record

SILENT_SECONDS: Final = 5.0
"""For a member's first byte, between its pings, and for connecting to the local etcd."""
MAX_PER_MEMBER: Final = 128
UNACKNOWLEDGED_MILLISECONDS: Final = 1500
"""Ends a dead connection from a member, into which the local etcd may be blocked writing."""
FORGET_SECONDS: Final = 60.0
LINGER_SECONDS: Final = 4.0
"""An etcd that outlives its node needs its connections to hand over the leadership."""
_IP_FREEBIND: Final = 15


class Settings(Record):
    login: str
    """``user:password`` for the proxy, to which any user of the host can connect."""
    first: str
    second: str
    """This node's addresses; the second may be empty."""
    port: int
    loopback_port: int
    """Where etcd listens besides its first address, once it has been restarted."""
    members: dict[str, str]
    """The second addresses of the other members, by their first."""
    may_dial: bool
    """Whether the members' etcd would accept this node's certificate from their relays."""


class Report(Record):
    paths: dict[str, str]
    """The path to each member that etcd dials, by its first address."""
    silent: list[str]
    """The members among these whose relay does not answer."""
    failure: str
    """Why the relay does not listen on the second address."""


class PathRelay:
    def __init__(self, settings: Settings, nursery: trio.Nursery) -> None:
        self._settings = settings
        self._nursery = nursery
        self._choices: dict[tuple[str, int], PathChoice] = {}
        self._proxy = ConnectProxy(settings.login, self._serve_etcd)
        self._inbound: Counter[str] = Counter()
        self._tunnels = 0
        self._tunnel_ended = trio.Event()
        self._listener: tuple[tuple[str, int], trio.SocketListener] | None = None
        self._proxy_listener: trio.SocketListener | None = None

    def serve_proxy(self, listener: trio.SocketListener) -> None:
        """Accept the local etcd's requests on *listener*."""
        self._proxy_listener = listener
        self._nursery.start_soon(accept_connections, listener, self._proxy.serve, self._nursery)

    async def apply(self, settings: Settings) -> Report:
        """Take over *settings*, which leaves the connections of unchanged addresses alone."""
        self._settings, failure = settings, ""
        self._proxy.login = settings.login
        wanted = settings.second, settings.port
        if self._listener is not None and self._listener[0] != wanted:
            await self._listener[1].aclose()
            self._listener = None
        if self._listener is None and settings.second:
            try:
                self._listener = wanted, await _listen(*wanted)
            except OSError as exc:
                failure = f"cannot listen on {join_address(*wanted)}: {exc.strerror}"
            else:
                self._nursery.start_soon(
                    accept_connections, self._listener[1], self._serve_member, self._nursery
                )
        choices = {host: choice for (host, _), choice in self._choices.items()}
        return Report(
            {host: choice.preferred for host, choice in choices.items()},
            [host for host, choice in choices.items() if not choice.second_answers],
            failure,
        )

    async def finish(self) -> None:
        """Free the ports for a successor, and wait briefly for etcd to close its connections."""
        for listener in (self._proxy_listener, self._listener and self._listener[1]):
            if listener:
                await listener.aclose()
        with trio.move_on_after(LINGER_SECONDS):
            while self._tunnels:
                self._tunnel_ended = trio.Event()
                await self._tunnel_ended.wait()

    async def _serve_etcd(self, local: trio.SocketStream, target: tuple[str, int]) -> None:
        async def confirm_and_pass(remote: trio.abc.Stream) -> None:
            await local.send_all(CONNECTED)
            await self._pass_through(local, remote)

        if not await self._choice(target).carry(confirm_and_pass):
            await local.send_all(UNREACHABLE)

    def _choice(self, target: tuple[str, int]) -> PathChoice:
        if target not in self._choices:
            links = MemberLinks(
                *target, lambda: self._settings.first, partial(self._second_path, target[0])
            )
            self._choices[target] = PathChoice(links)
            self._nursery.start_soon(self._follow_paths, target, links)
        return self._choices[target]

    def _second_path(self, host: str) -> tuple[str, str] | None:
        settings = self._settings
        if settings.second and settings.may_dial and host in settings.members:
            return settings.second, settings.members[host]
        return None

    async def _follow_paths(self, target: tuple[str, int], links: MemberLinks) -> None:
        choice = self._choices[target]
        with contextlib.closing(links):
            while choice.idle_seconds < FORGET_SECONDS:
                await choice.follow_paths()
                await trio.sleep(PING_INTERVAL_SECONDS)
        del self._choices[target]

    async def _serve_member(self, remote: trio.SocketStream) -> None:
        source = remote.socket.getpeername()[0]
        # In place of etcd's own check of the source address, which sees only this relay's.
        if source not in self._settings.members.values() or self._inbound[source] >= MAX_PER_MEMBER:
            return
        self._inbound[source] += 1
        try:
            with trio.fail_after(SILENT_SECONDS):
                kind = await remote.receive_some(1)
            if kind == PINGS:
                await _echo(remote)
            elif kind == TUNNEL:
                remote.setsockopt(
                    socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT, UNACKNOWLEDGED_MILLISECONDS
                )
                async with await self._connect_to_etcd() as local:
                    await remote.send_all(TUNNEL)
                    await self._pass_through(local, remote)
        finally:
            self._inbound[source] -= 1

    async def _connect_to_etcd(self) -> trio.SocketStream:
        """Connect from loopback, the one address that is in every member's certificate."""
        settings = self._settings
        with trio.fail_after(SILENT_SECONDS):
            with contextlib.suppress(ConnectionRefusedError):
                return await connect("127.0.0.1", settings.loopback_port)
            return await connect(settings.first, settings.port, source=loopback_of(settings.first))

    async def _pass_through(self, local: trio.abc.Stream, remote: trio.abc.Stream) -> None:
        self._tunnels += 1
        try:
            await pass_through(local, remote)
        finally:
            self._tunnels -= 1
            self._tunnel_ended.set()


async def _echo(stream: trio.SocketStream) -> None:
    while True:
        with trio.fail_after(SILENT_SECONDS):
            if not (ping := await stream.receive_some()):
                return
            await stream.send_all(ping)


async def _listen(host: str, port: int) -> trio.SocketListener:
    listener = tcp_socket(host)
    try:
        listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        # A host may remove the address from a link without a carrier.
        listener.setsockopt(socket.IPPROTO_IP, _IP_FREEBIND, 1)
        await listener.bind((host, port))
        listener.listen(MAX_PER_MEMBER)
    except BaseException:
        listener.close()
        raise
    return trio.SocketListener(listener)


def loopback_of(host: str) -> str:
    """Return the loopback address of the family of *host*."""
    return "::1" if ":" in host else "127.0.0.1"


async def read_lines(stream: trio.abc.ReceiveStream) -> AsyncGenerator[bytes, None]:
    """Yield the whole lines of *stream*."""
    rest = b""
    async for data in stream:
        *lines, rest = (rest + data).split(b"\n")
        for line in lines:
            yield line


async def _run(proxy_descriptor: int) -> None:
    reports, relay = trio.lowlevel.FdStream(1), None
    async with trio.open_nursery() as nursery:
        async for line in read_lines(trio.lowlevel.FdStream(0)):
            settings = Settings._read(json.loads(line))
            if relay is None:
                relay = PathRelay(settings, nursery)
                proxy = trio.socket.from_stdlib_socket(socket.socket(fileno=proxy_descriptor))
                relay.serve_proxy(trio.SocketListener(proxy))
            report = await relay.apply(settings)
            with contextlib.suppress(trio.BrokenResourceError):
                await reports.send_all(json.dumps(report._asdict()).encode() + b"\n")
        if relay is not None:
            await relay.finish()
        nursery.cancel_scope.cancel()


def main() -> None:
    """Run the relay; the only argument is the descriptor of the proxy's socket."""
    trio.run(_run, int(sys.argv[1]))
