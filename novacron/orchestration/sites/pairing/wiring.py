"""Constructs the services for pairings."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial

from novacron.config.schema import Settings
from novacron.dwcp import Dwcp
from novacron.environment.ports import Listener
from novacron.network import Network
from novacron.orchestration.feature import FeatureServices
from novacron.orchestration.frame.controller import BackgroundWork, Loop
from novacron.orchestration.host.context import NodeContext
from novacron.orchestration.sites.pairing.administration import SiteAdministration
from novacron.orchestration.sites.pairing.channel import Locality
from novacron.orchestration.sites.pairing.connections import Connections
from novacron.orchestration.sites.pairing.credentials import Credentials
from novacron.orchestration.sites.pairing.handlers import SiteHandlers
from novacron.orchestration.sites.pairing.handshake import Handshakes
from novacron.orchestration.sites.pairing.messages import SiteNode
from novacron.orchestration.sites.pairing.partner_releases import PartnerReleases
from novacron.orchestration.sites.pairing.service import PairedSites
from novacron.orchestration.sites.pairing.site_peers import Sites
from novacron.orchestration.sites.pairing.store import PairingStore
from novacron.protocol.codes import FEATURE_REQUESTS, FEATURE_STARTING
from novacron.protocol.session import LocalParty
from novacron.security import Security


class PairingServices(FeatureServices):
    def __init__(
        self,
        context: NodeContext,
        security: Security,
        network: Network,
        dwcp: Dwcp | None,
        settings: Settings,
        why_incomplete: Callable[[], str],
    ) -> None:
        self._context = context
        store = PairingStore(context.cluster, security.audit)
        self.credentials = Credentials(
            security.certificates,
            context.cluster,
            lambda: network.rejection_reason,
            is_external=bool(settings.security.certificate),
        )
        # No address, and no traces: the other site learns nothing of this one's network.
        party = LocalParty(
            context.own.id,
            context.view.boot_id,
            optional=FEATURE_REQUESTS | FEATURE_STARTING,
            handshake_timeout=settings.network.handshake_timeout,
            idle_timeout=settings.network.idle_timeout,
            ping_interval=settings.network.ping_interval,
        )
        handshakes = Handshakes(self.credentials, store, security.audit, self._is_own_node)
        local = Locality(party, self.credentials, store, handshakes, dwcp, self._own_nodes)
        address = settings.sites.listen_address or settings.network.listen_address
        self.connections = Connections(
            context.cluster, local, Listener("sites", address, settings.sites.port)
        )
        sites = PairedSites(context, store, self.connections, SiteHandlers(why_incomplete))
        self.sites: Sites = sites
        self.partner_releases = PartnerReleases(sites)
        self.administration = SiteAdministration(
            sites, self.connections, local, lambda: [one["address"] for one in network.nodes()]
        )
        self._loops = (
            Loop("connect to other sites", partial(self.connections.run, sites.router)),
            Loop("find the nodes that reach other sites", sites.routes.run),
        )

    def _own_nodes(self) -> tuple[SiteNode, ...]:
        own, peers = self._context.own, self._context.peers
        up = {own.id, *peers.round_trips()}
        return tuple(
            SiteNode(id=one.id, name=one.name, is_up=one.id in up)
            for one in (own, *peers.all_nodes())
        )

    def _is_own_node(self, node_id: str) -> bool:
        return any(one.id == node_id for one in self._own_nodes())

    def background_work(self) -> Sequence[BackgroundWork]:
        return self._loops

    async def leave(self) -> None:
        for channel in self.connections.channels.values():
            channel.say_goodbye()

    @property
    def health_problem(self) -> str:
        """A site that is down is no problem of this node."""
        return self.connections.listener_problem
