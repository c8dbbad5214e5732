"""Accepts peers on the node's second address, which can change while the node runs."""

from __future__ import annotations

import errno
import logging
import socket
from typing import Final

import trio

from novacron.config.schema import NetworkSettings
from novacron.environment.ports import AddressInvalidError, AddressUnavailableError
from novacron.errors import NovaCronError
from novacron.network.listener import AcceptLoop, Handler
from novacron.network.tcp_tls import ContextFactory, open_tls_listener
from novacron.parsing.address import host_of, parse_host_address, split_address

logger = logging.getLogger("novacron.network")

KEY: Final = "network.second_address"
RETRY_SECONDS: Final = 2.0


def why_not_local(host: str) -> str:
    """Return why no socket can be bound to the IP address *host*, or an empty string."""
    try:
        with socket.socket(socket.AF_INET6 if ":" in host else socket.AF_INET) as probe:
            probe.bind((host, 0))
    except OSError as exc:
        if exc.errno == errno.EADDRNOTAVAIL:
            return f"no network interface of this host has the address {host}"
        return exc.strerror or str(exc)
    return ""


def parse_second_address(text: str, first_address: str) -> str:
    """Return *text* as a canonical IP address, or empty. Raises AddressInvalidError."""
    if not text.strip():
        return ""
    try:
        host = parse_host_address(text)
    except ValueError as exc:
        why = str(exc)
    else:
        if host != host_of(first_address).lower():
            return host
        why = "it is the node's first address"
    raise AddressInvalidError(
        f"cannot use {text[:80]!r} as the second address",
        why=why,
        remedy="specify this host's IP address on another network; `ip address` lists them",
        key=KEY,
    )


class SecondListener:
    """Listens on the port of the *first* listener, unless that is a wildcard which covers it."""

    def __init__(
        self,
        first: str,
        contexts: ContextFactory,
        handle: Handler,
        settings: NetworkSettings,
        nursery: trio.Nursery,
    ) -> None:
        self._first_host, self._port = split_address(first)
        self._contexts = contexts
        self._handle = handle
        self._settings = settings
        self._nursery = nursery
        self._host = ""
        self._loop: AcceptLoop | None = None
        self._retrying = trio.CancelScope()
        self.problem = ""
        """Why the node does not listen on its second address yet."""

    async def listen(self, host: str) -> None:
        """Listen on *host* instead, or nowhere if it is empty. A NetworkError changes nothing."""
        if host == self._host and not self.problem:
            return
        loop = await self._open(host) if host else None
        self.stop()
        self._host, self._loop = host, loop
        if loop is not None:
            self._nursery.start_soon(loop.run, self._nursery)

    async def listen_when_possible(self, host: str) -> None:
        """Like :meth:`listen`, but keep trying: a NIC may be broken, or come up after the node."""
        try:
            await self.listen(host)
        except NovaCronError as exc:
            logger.warning("%s; the node runs on its first address, and keeps trying", exc)
            self.problem = f"{exc.what}: {exc.why}"
            self._retrying = trio.CancelScope()
            self._nursery.start_soon(self._retry, host, self._retrying)

    def stop(self) -> None:
        """Stop listening and retrying, leaving accepted connections open."""
        self._retrying.cancel()
        if self._loop is not None:
            self._loop.stop()
        self._host, self._loop, self.problem = "", None, ""

    async def _retry(self, host: str, scope: trio.CancelScope) -> None:
        with scope:
            while self.problem:
                await trio.sleep(RETRY_SECONDS)
                try:
                    await self.listen(host)
                except NovaCronError as exc:
                    self.problem = f"{exc.what}: {exc.why}"
                else:
                    logger.info("listening for peers on the second address %s", host)

    async def _open(self, host: str) -> AcceptLoop | None:
        what = f"cannot listen on the second address {host}"
        if why := why_not_local(host):
            remedy = f"give a NIC this address, or change {KEY}; `ip address` lists the addresses"
            raise AddressUnavailableError(what, why=why, remedy=remedy, key=KEY)
        if self._first_host in ("::", host) or (self._first_host == "0.0.0.0" and ":" not in host):
            return None
        return AcceptLoop(
            await open_tls_listener(host, self._port, self._contexts),
            self._handle,
            max_connections=self._settings.max_connections,
            max_per_host=self._settings.max_connections_per_peer,
        )
