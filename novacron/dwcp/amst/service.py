"""The AMST service: a node's engine, data listener, links and transfers."""

from __future__ import annotations

import logging
from collections.abc import Callable
from importlib import import_module
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

import trio

from novacron._native import hde
from novacron.config.schema import DwcpSettings
from novacron.dwcp.amst.links.address_book import AddressBook
from novacron.dwcp.amst.links.congestion import CongestionControl
from novacron.dwcp.amst.links.listener import DataListener, open_data_listener
from novacron.dwcp.amst.links.native import NativeEngine, NativeLink
from novacron.dwcp.amst.links.negotiation import V1, V3
from novacron.dwcp.amst.links.rdma import RdmaDevice
from novacron.dwcp.amst.links.registry import LinkRegistry
from novacron.dwcp.amst.links.supervisor import LinkSupervisor
from novacron.dwcp.amst.site_transport import SiteLinks, SiteTransport
from novacron.dwcp.amst.transfers.context import TransferContext
from novacron.dwcp.amst.transfers.transfers import Transfers
from novacron.dwcp.hde.messages import MessageCodec
from novacron.dwcp.link import LANES
from novacron.environment.path import PathMeasure
from novacron.errors import NetworkError
from novacron.network import Network
from novacron.parsing.address import host_of
from novacron.security import Security

if TYPE_CHECKING:
    from novacron.dwcp.amst.links.steering import DataPaths
    from novacron.dwcp.amst.links.v1.connections import V1Connections
    from novacron.dwcp.amst.site_transport import StreamNamer
    from novacron.network.session_source import SessionSource

logger = logging.getLogger("novacron.dwcp")

REBIND_SECONDS: Final = 2.0
"""A NIC may get its address after the node has started."""


class TransportService:
    """Owns a node's AMST engine, data listener, links and transfers.

    Call :meth:`open_engine`, then :meth:`open`, and always :meth:`aclose`. *fallback* is the reason
    why protocol v3 is unavailable, if it is.
    """

    def __init__(
        self,
        security: Security,
        network: Network,
        settings: DwcpSettings,
        mode_of: Callable[[str], str],
        path: Callable[[str], PathMeasure | None],
        fallback: str | None,
        codec: MessageCodec,
    ) -> None:
        self._codec = codec
        self._security = security
        self._network = network
        self._dwcp = settings
        self._settings = amst = settings.amst
        self._limit_bps = amst.limit_bps
        self._mode_of = mode_of
        self._fallback = fallback
        self._v1_only = fallback is not None or amst.protocol == "v1"
        self._engine: NativeEngine | None = None
        self._listener: DataListener | None = None
        self._second: DataListener | None = None
        self._following = trio.CancelScope()
        self._congestion = CongestionControl(
            amst.congestion, dctcp=settings.acp.dctcp, path=path, mode_of=mode_of
        )
        self._rdma = RdmaDevice(
            enabled=amst.rdma == "auto" and not self._v1_only, device=amst.rdma_device
        )
        self._links: LinkRegistry | None = None
        self._nursery: trio.Nursery | None = None
        self._v1_connections: V1Connections | None = None
        self._transfers: Transfers | None = None
        self._node_id = ""
        self.site_transports: set[SiteTransport] = set()
        """Those that are running. They share the engine, and nothing else."""
        self.listening = False
        self.address = ""
        self.port = 0

    @property
    def links(self) -> LinkRegistry:
        assert self._links is not None
        return self._links

    @property
    def transfers(self) -> Transfers:
        assert self._transfers is not None
        return self._transfers

    def set_rate_limit(self, bytes_per_second: int) -> None:
        self._limit_bps = bytes_per_second
        if self._engine is not None:
            self._engine.set_rate_limit(bytes_per_second)
        if self._v1_connections is not None:
            self._v1_connections.node_limit.set_rate(bytes_per_second)

    async def open_engine(self, nursery: trio.Nursery, threads: int) -> None:
        """Start the C engine unless only v1 is used; raise NativeError if it is unusable."""
        if not self._v1_only:
            self._engine = await NativeEngine.open(
                nursery, threads=threads, limit_bps=self._limit_bps, encode_cpu=self._dwcp.hde.cpu
            )
            # In the background: drivers can be slow, and links use TCP in the meantime.
            nursery.start_soon(self._rdma.run)

    async def open(
        self,
        nursery: trio.Nursery,
        node_id: str,
        data: Path,
        *,
        address: str,
        preferred_port: int,
        reserve_bytes: int,
        paths: Callable[[], DataPaths],
    ) -> None:
        """Open the data listener and start serving links and transfers."""
        listener = self._listener = await open_data_listener(
            address,
            self._settings.port,
            preferred_port=preferred_port,
            second_address=self._network.members.own.second_address,
        )
        self.address, self.port = listener.address, listener.port
        if self._engine is not None:
            for descriptor in listener.filenos:
                self._congestion.prepare_listener(descriptor)
        self._nursery, self._node_id = nursery, node_id
        links = self._links = LinkRegistry(
            self._network,
            self._settings,
            mode=self._dwcp.mode,
            node_id=node_id,
            engine=self._engine,
            congestion=self._congestion,
            book=AddressBook(data / "dwcp" / "peers.json"),
            rdma=self._rdma,
            versions=self._supported_versions(),
            codecs=self._codecs(),
            open_v1=self._create_v1_supervisor,
            mode_of=self._mode_of,
            acp=self._dwcp.acp,
            paths=paths,
        )
        self._network.watch_expulsions(links.expel)
        await links.start(nursery, listener.port)
        context = TransferContext(
            self._network, links, data, self._dwcp, reserve_bytes, self._codec
        )
        self._transfers = Transfers(context)
        await nursery.start(self._run_data_listener, listener)
        if host_of(self.address) != "::":
            nursery.start_soon(self._follow_second_address)
        await self._transfers.start(nursery)

    def create_site_transport(
        self, sessions: SessionSource, name_stream: StreamNamer
    ) -> SiteTransport | None:
        """Return a transport over another site's *sessions*; None unless the engine is running."""
        if self._engine is None or not self.listening:
            return None
        links = SiteLinks(sessions, self._dwcp, self._node_id, self._engine, self._codecs())
        coding = self.transfers.context.coding
        return SiteTransport(sessions, links, coding, name_stream, self.site_transports)

    def _supported_versions(self) -> tuple[int, ...]:
        if self._engine is None:
            return (V1,)
        return (V3,) if self._settings.protocol == "v3" else (V3, V1)

    def _codecs(self) -> tuple[str, ...]:
        """Return the names of the chunk compression codecs that this node can use."""
        return ("raw",) if self._engine is None else (*hde.available(), "delta", LANES)

    async def _load_v1(self) -> V1Connections:
        """Return the v1 connection registry, importing its module on first use."""
        if self._v1_connections is None:
            module = await trio.to_thread.run_sync(
                import_module, "novacron.dwcp.amst.links.v1.connections"
            )
            assert self._nursery is not None
            # Another task may have created it during the import.
            self._v1_connections = self._v1_connections or module.V1Connections(
                self._security.certificates, self._nursery, self._limit_bps
            )
        assert self._v1_connections is not None
        return self._v1_connections

    async def _create_v1_supervisor(self, *arguments: Any) -> LinkSupervisor:
        return await (await self._load_v1()).create_supervisor(*arguments)

    async def _accept_v1_connection(self, connection: trio.socket.SocketType, address: Any) -> None:
        await (await self._load_v1()).accept(connection, address)

    def _find_native_link(self, link_id: bytes) -> NativeLink | None:
        link = self.links.find(link_id)
        return link if isinstance(link, NativeLink) else None

    async def _run_data_listener(
        self, listener: DataListener, *, task_status: trio.TaskStatus[None]
    ) -> None:
        self.listening = True
        try:
            await self._accept_connections(listener, task_status)
        finally:
            self.listening = False

    async def _accept_connections(
        self, listener: DataListener, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED
    ) -> None:
        await listener.run(
            find_link=self._find_native_link,
            serve_tls=self._accept_v1_connection,
            prepare=self._congestion.apply,
            prepare_stream=self.links.accept,
            task_status=task_status,
        )

    async def _follow_second_address(self) -> None:
        """Also listen on the node's second address, unless the first listener covers it."""
        assert self._nursery is not None
        members, first = self._network.members, host_of(self.address)
        bound = failed = ""
        with self._following:
            while True:
                wanted = members.own.second_address
                if wanted == first or (first == "0.0.0.0" and ":" not in wanted):
                    wanted = ""
                if wanted == bound:
                    await members.wait_changed(members.version)
                    continue
                self._close_second_listener()
                bound = ""
                if not wanted:
                    continue
                try:
                    self._second = await open_data_listener(wanted, self.port)
                except NetworkError as exc:
                    if failed != wanted:
                        logger.warning("%s for data connections: %s", exc.what, exc.why)
                    failed = wanted
                    await trio.sleep(REBIND_SECONDS)
                    continue
                bound, failed = wanted, ""
                if self._engine is not None:
                    self._congestion.prepare_listener(self._second.filenos[0])
                self._nursery.start_soon(self._accept_connections, self._second)

    def _close_second_listener(self) -> None:
        if self._second is not None:
            self._second.close()
            self._second = None

    async def aclose(self) -> None:
        self.listening = False
        self._following.cancel()
        self._close_second_listener()
        for transport in list(self.site_transports):
            await transport.aclose()
        if self._listener is not None:
            self._listener.close()
        if self._transfers is not None:
            await self._transfers.stop()
        if self._links is not None:
            self._network.unwatch_expulsions(self._links.expel)
            await self._links.aclose()
        if self._engine is not None:
            await self._engine.aclose()
        await self._rdma.aclose()

    def _encryption_status(self, version: int) -> dict[str, str]:
        wanted = self._settings.encryption
        if wanted == "off" and version == V1:
            return {"wanted": wanted, "got": "on", "why": "protocol version 1 always uses TLS"}
        why = "off only with peers that also disable encryption" if wanted == "off" else ""
        return {"wanted": wanted, "got": wanted, "why": why}

    def statistics(self) -> dict[str, Any]:
        settings = self._settings
        got = max(self._supported_versions())
        congestion = self._congestion.last
        return {
            "address": self.address,
            "protocol": {
                "wanted": settings.protocol,
                "got": f"v{got}",
                "why": self._fallback or "",
            },
            "encryption": self._encryption_status(got),
            "rdma": {
                "wanted": settings.rdma,
                "got": self._rdma.device_name or "off",
                "why": self._rdma.why,
            },
            "congestion": congestion._asdict() if congestion is not None else None,
            "blocks": self._transfers.context.blocks.statistics() if self._transfers else None,
            "links": self._links.statistics() if self._links is not None else [],
        }
