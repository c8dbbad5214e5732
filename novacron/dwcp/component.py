"""The component that moves data between nodes."""

from __future__ import annotations

import logging
import os
from collections.abc import Callable, Iterator, Mapping, Sequence
from importlib import import_module
from typing import TYPE_CHECKING, Any, ClassVar, Final, cast

import trio

from novacron.component import (
    Criticality,
    DegradableComponent,
    FileChange,
    Health,
    HealthDepth,
    HealthState,
    NodeState,
    NodeView,
    ObservableComponent,
    Phase,
    ReloadableComponent,
)
from novacron.config.schema import DwcpSettings, NetworkSettings, ResourcesSettings
from novacron.data_directory import DataDirectory
from novacron.dwcp.amst.service import TransportService
from novacron.dwcp.amst.transfers.transfer import Transfer
from novacron.dwcp.amst.transfers.transfers import Transfers
from novacron.dwcp.errors import DwcpUnavailableError
from novacron.dwcp.hde.messages import MessageCodec
from novacron.dwcp.link import Link
from novacron.environment import Environment, Identity
from novacron.environment.path import PathMeasure
from novacron.errors import NativeError
from novacron.network import Network
from novacron.security import Security

if TYPE_CHECKING:
    from novacron import responses
    from novacron.dwcp.acp.sampler import PathSampler
    from novacron.dwcp.amst.links.steering import DataPaths
    from novacron.dwcp.pba.service import BandwidthService

logger = logging.getLogger("novacron.dwcp")

MAX_DEFAULT_LANES: Final = 8
MAX_THREADS: Final = 8
"""Memory bandwidth limits the engine beyond this, and VMs need the CPUs."""
READY_POLL_SECONDS: Final = 0.1


class Dwcp(DegradableComponent, ReloadableComponent, ObservableComponent):
    """Serves DWCP: version 3 through the C engine, or version 1 as a fallback."""

    name: ClassVar[str] = "dwcp"
    phase: ClassVar[Phase] = Phase.CORE
    criticality: ClassVar[Criticality] = Criticality.DEGRADED
    reloadable_keys: ClassVar[frozenset[str]] = frozenset({"dwcp.amst.limit_bps"})
    file_keys: ClassVar[Sequence[str]] = ("dwcp.hde.dictionary",)

    def __init__(
        self,
        security: Security,
        network: Network,
        identity: Identity,
        settings: DwcpSettings,
        network_settings: NetworkSettings,
        directory: DataDirectory,
        node: NodeView,
        environment: Environment | None,
        resources: ResourcesSettings,
    ) -> None:
        self._resources = resources
        self._security = security
        self._network = network
        self._identity = identity
        self._settings = settings
        self._network_settings = network_settings
        self._directory = directory
        self._node = node
        self._environment = environment
        # Outlives a component restart, like the sessions that negotiated its dictionaries.
        self._codec = MessageCodec(settings.hde.dictionary)
        self._sampler: PathSampler | None = None
        self._pba: BandwidthService | None = None
        self._full: TransportService | None = None
        self._fallback: TransportService | None = None
        self._why = ""
        self._port = 0
        self._data_paths: DataPaths | None = None
        self.data_network: Callable[[], str] = str
        """Returns the cluster's data network, or "". Set by the layer that has the records."""

    @property
    def port(self) -> int:
        """The port of the data listener; 0 while the component is down."""
        return self._port if self._full or self._fallback else 0

    def data_paths(self) -> DataPaths:
        """Return what keeps links on the data network; imported on first use, so not at boot."""
        if self._data_paths is None:
            from novacron.dwcp.amst.links.steering import DataPaths

            self._data_paths = DataPaths(self._network, lambda: self.data_network())
        return self._data_paths

    @property
    def directories(self) -> tuple[str, ...]:
        """The directories that transfers may use without administrator rights."""
        return self._settings.amst.directories or (str(self._directory.root / "transfers"),)

    @property
    def transfers(self) -> Transfers:
        """The active transfer service; raises DwcpUnavailableError if the component is down."""
        serving = self._full or self._fallback
        if serving is None:
            raise DwcpUnavailableError(
                "data transfers are unavailable", why="the DWCP component is down"
            )
        return serving.transfers

    @property
    def engine_service(self) -> TransportService | None:
        """The transport service, unless the component is down or runs its fallback."""
        return self._full

    @property
    def pba(self) -> BandwidthService:
        """The bandwidth prediction service; imported on first use, so avoid it during boot."""
        if self._pba is None:
            from novacron.dwcp.pba.service import BandwidthService

            self._pba = BandwidthService(
                self._directory, lambda: self._settings, self._iter_open_links, self._all_transfers
            )
        return self._pba

    def path(self, peer: str) -> PathMeasure | None:
        """Return the measurements of the path to *peer*; None if unmeasured or before READY."""
        measure = self._sampler.measure(peer) if self._sampler is not None else None
        path_mode = self._environment.path_mode(peer) if measure and self._environment else None
        return measure._replace(mode=path_mode.name) if measure and path_mode else measure

    def mode_of(self, peer: str) -> str:
        """Return the network mode for *peer*: the configured one, else the path's or node's."""
        environment = self._environment
        if environment is None or self._settings.mode != "auto":
            return self._settings.mode
        path = environment.path_mode(peer)
        return path.name if path is not None and path.name else environment.mode.name

    async def initialize(self, nursery: trio.Nursery) -> None:
        """Start the engine, bind the data listener and resume interrupted transfers.

        Raises:
          DwcpUnavailableError: the C extension or libcrypto is unusable, and v1 is not configured.
          PortTakenError, PortDeniedError, AddressUnavailableError, AddressInvalidError:
          ``dwcp.amst.port`` or ``dwcp.amst.listen_address`` cannot be bound.
        """
        service = self._create_transport_service()
        threads = self._settings.amst.threads or min(MAX_THREADS, len(os.sched_getaffinity(0)))
        try:
            await service.open_engine(nursery, threads)
        except NativeError as exc:
            self._why = f"{exc.what}: {exc.why}" if exc.why else exc.what
            raise DwcpUnavailableError(
                "cannot start DWCP protocol version 3", why=self._why, remedy=exc.remedy
            ) from exc
        self._full = service
        # A reload may have come while the engine started.
        service.set_rate_limit(self._settings.amst.limit_bps)
        if self._fallback is not None:
            # The fallback holds the port; close it only now that the engine has started.
            await self._fallback.aclose()
            self._fallback = None
        await self._start_transport_service(service, nursery)

    async def initialize_fallback(self, nursery: trio.Nursery) -> None:
        """Start DWCP with protocol version 1 only."""
        self._fallback = self._create_transport_service(fallback=self._why)
        await self._start_transport_service(self._fallback, nursery)

    async def shutdown(self) -> None:
        """Stop the protocol v3 transport service, closing its transfers and links."""
        full, self._full = self._full, None
        if full is not None:
            await full.aclose()

    async def shutdown_fallback(self) -> None:
        """Stop the fallback transport service (DWCP version 1 only), if it is running."""
        fallback, self._fallback = self._fallback, None
        if fallback is not None:
            await fallback.aclose()

    @property
    def migration_lanes(self) -> int:
        """The most lanes for one guest's memory; by default half the CPUs stay with the guests."""
        by_cpus = min(MAX_DEFAULT_LANES, max(2, len(os.sched_getaffinity(0)) // 2))
        return self._settings.amst.migration_lanes or by_cpus

    async def reload(self, settings: DwcpSettings) -> None:
        """Apply a changed sending rate limit to the running transport services."""
        self._settings = settings
        for service in (self._full, self._fallback):
            if service is not None:
                service.set_rate_limit(settings.amst.limit_bps)

    async def reread(self, key: str) -> FileChange:
        """Report whether the dictionary file changed; sessions pin it, so that needs a restart."""
        changed = False
        if self._codec.retrained:
            changed = await trio.to_thread.run_sync(self._codec.retrained_has_changed)
        return FileChange(need_restart=[key] if changed else [])

    async def health_check(self, depth: HealthDepth) -> Health:
        """Report unhealthy unless the data listener is running."""
        serving = self._full or self._fallback
        if serving is None or not serving.listening:
            return Health(HealthState.UNHEALTHY, "the data listener is not running")
        return Health(HealthState.HEALTHY, "", {"links": len(serving.links)})

    def statistics(self) -> Mapping[str, Any]:
        """Return the network mode and the transport's status, or why it is down."""
        serving = self._full or self._fallback
        if serving is None:
            return {"why": self._why}
        return {"mode": self._network_mode_status(), **serving.statistics()}

    def view(self) -> responses.DwcpView:
        """Return the statistics for the API, which promises only some of their keys."""
        return cast("responses.DwcpView", self.statistics())

    def _network_mode_status(self) -> dict[str, Any]:
        wanted = self._settings.mode
        if self._environment is None:
            return {"wanted": wanted, "got": wanted, "why": ""}
        mode = self._environment.mode
        got = mode.name if mode.measured or mode.forced else f"{mode.name} (unmeasured)"
        return {"wanted": wanted, "got": got, "why": mode.why}

    def _create_transport_service(self, fallback: str | None = None) -> TransportService:
        return TransportService(
            self._security,
            self._network,
            self._settings,
            self.mode_of,
            self.path,
            fallback,
            self._codec,
        )

    async def _start_transport_service(
        self, service: TransportService, nursery: trio.Nursery
    ) -> None:
        await service.open(
            nursery,
            self._identity.node_id,
            self._directory.root,
            address=self._settings.amst.listen_address or self._network_settings.listen_address,
            preferred_port=self._port,
            # Twice the boot minimum, since the node's log and database also grow.
            reserve_bytes=2 * self._resources.min_free_disk_bytes,
            paths=self.data_paths,
        )
        self._port = service.port
        self._node.publish_address("dwcp", service.address)
        logger.info("listening for data connections", extra={"address": service.address})
        nursery.start_soon(self._watch_paths)

    async def _watch_paths(self) -> None:
        """Run path sampling and bandwidth prediction once READY, so that boot is not delayed."""
        while self._node.state is NodeState.STARTING:  # noqa: ASYNC110 - there is no event for it
            await trio.sleep(READY_POLL_SECONDS)
        if self._sampler is None:
            module = await trio.to_thread.run_sync(import_module, "novacron.dwcp.acp.sampler")
            self._sampler = module.PathSampler(
                self._network, self._iter_open_links, self._settings.detection, self._environment
            )
        await trio.to_thread.run_sync(import_module, "novacron.dwcp.pba.service")
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._sampler.run)
            nursery.start_soon(self.pba.run)

    def _all_transfers(self) -> list[Transfer]:
        serving = self._full or self._fallback
        return list(serving.transfers.registry) if serving is not None else []

    def _iter_open_links(self) -> Iterator[Link]:
        serving = self._full or self._fallback
        if serving is not None:
            for links in (serving.links, *(one.links for one in serving.site_transports)):
                for supervisor in links:
                    if supervisor.link is not None:
                        yield supervisor.link
