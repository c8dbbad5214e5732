"""Constructs the services that receive and keep the copies of other sites' VMs."""

from __future__ import annotations

from collections.abc import Sequence

from novacron.orchestration.feature import FeatureServices
from novacron.orchestration.frame.controller import BackgroundWork
from novacron.orchestration.host import Host
from novacron.orchestration.host.context import NodeContext
from novacron.orchestration.nodes.neighbours import Neighbours
from novacron.orchestration.sites.copies.capacity import Capacity
from novacron.orchestration.sites.copies.directory import CopyDirectory
from novacron.orchestration.sites.copies.holder import Holder
from novacron.orchestration.sites.copies.inquiries import Inquiries
from novacron.orchestration.sites.copies.placement import RoomSurvey
from novacron.orchestration.sites.copies.reception import Reception
from novacron.orchestration.sites.pairing.site_peers import Sites


class CopyServices(FeatureServices):
    def __init__(
        self, host: Host, context: NodeContext, sites: Sites, neighbours: Neighbours
    ) -> None:
        self.sites = sites
        survey = RoomSurvey(host.pools, context)
        self.capacity = Capacity(host, context, neighbours)
        self.holder = Holder(host, context)
        self.copies = CopyDirectory(context, self.holder, survey, self.capacity)
        self._reception = Reception(host, context, sites, self.holder, self.copies, survey)
        self._inquiries = Inquiries(context, sites, self.holder, self.copies)

    async def open(self) -> None:
        await self.holder.open()

    def background_work(self) -> Sequence[BackgroundWork]:
        return (self.holder.controller,)
