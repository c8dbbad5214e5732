"""What other sites may call on this node: nothing but what a feature has registered here."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from novacron.dwcp.amst.transfers.byte_streams import SocketSupplier, StreamHandler
from novacron.dwcp.errors import TransferRefusedError
from novacron.orchestration.frame.peers import (
    PeerStartingError,
    RequestHandler,
    UnknownRequestError,
)
from novacron.orchestration.sites.pairing.site_peers import (
    SiteHandler,
    SiteSocketSupplier,
    SiteStreamHandler,
)
from novacron.record import Record

EVERY_SITE: Final = ""


class StreamService(Record):
    handler: SiteStreamHandler
    compress: bool
    attach: SiteSocketSupplier | None
    buffers: bool

    @classmethod
    def of_peer(
        cls, handler: StreamHandler, compress: bool, attach: SocketSupplier | None, buffers: bool
    ) -> StreamService:
        """Adapt a service that was written for the nodes of one cluster."""
        supplier = (lambda caller: attach(caller.node.id)) if attach else None
        return cls(lambda caller, stream: handler(stream), compress, supplier, buffers)


class SiteHandlers:
    """*why_incomplete* has the other features load, and says why some may not have registered."""

    def __init__(self, why_incomplete: Callable[[], str]) -> None:
        self._why_incomplete = why_incomplete
        self.methods: dict[tuple[str, str], SiteHandler] = {}
        """By a site's name or :data:`EVERY_SITE`, and the method."""
        self.services: dict[tuple[str, str], StreamService] = {}

    def add_peer_method(self, site: str, name: str, handler: RequestHandler) -> None:
        self.methods[site, name] = lambda caller, body: handler(caller.node.id, body)

    def add_service(self, site: str, name: str, service: StreamService) -> None:
        if (site, name) in self.services:
            raise ValueError(f"byte stream service {name} already has a handler")
        self.services[site, name] = service

    def method(self, site: str, name: str) -> SiteHandler:
        if found := self.methods.get((site, name)) or self.methods.get((EVERY_SITE, name)):
            return found
        self._defer_if_incomplete()
        raise UnknownRequestError(
            f"the other site does not support the request {name}",
            why="it runs an older release",
            remedy="upgrade the other site",
        )

    def service(self, site: str, name: str) -> StreamService:
        if found := self.services.get((site, name)) or self.services.get((EVERY_SITE, name)):
            return found
        self._defer_if_incomplete()
        raise TransferRefusedError(f"the other site has no service {name!r} for byte streams")

    def _defer_if_incomplete(self) -> None:
        if why := self._why_incomplete():
            raise PeerStartingError(
                "the node at the other site is not ready",
                why=why,
                remedy="retry in a moment; `novacron components` there shows what it waits for",
            )
