"""Constructs the checks of the doctor."""

from __future__ import annotations

from collections.abc import Mapping

from novacron.component import JsonObject
from novacron.orchestration.backups.component import Backups
from novacron.orchestration.containment import contained
from novacron.orchestration.doctor.backup_targets import target_checks
from novacron.orchestration.doctor.networks import GuestNetworkChecks
from novacron.orchestration.doctor.runner import Check
from novacron.orchestration.doctor.service import Doctor
from novacron.orchestration.feature import FeatureServices
from novacron.orchestration.host import Host
from novacron.orchestration.host.context import NodeContext
from novacron.orchestration.networks.component import GuestNetworks


class DoctorServices(FeatureServices):
    def __init__(
        self,
        host: Host,
        context: NodeContext,
        networks: GuestNetworks | None,
        backups: Backups | None,
    ) -> None:
        self._backups = backups
        self._networks = networks
        self._doctor = Doctor(context, host.hypervisor, host.pools, self._network_checks)

    async def open(self) -> None:
        with contained("remove leftovers of the doctor's tests"):
            await self._doctor.remove_leftovers()

    async def run_host_checks(self, timeout_seconds: float) -> JsonObject:
        # The check "node" reports a component that is down.
        if self._networks is not None:
            await self._networks.use_if_up()
        backups = None if self._backups is None else await self._backups.use_if_up()
        targets = {} if backups is None else await target_checks(backups.probes)
        return await self._doctor.run_host_checks(timeout_seconds, targets)

    def _network_checks(self) -> Mapping[str, Check]:
        if self._networks is None or (networks := self._networks.loaded) is None:
            return {}
        return GuestNetworkChecks(
            networks.catalog, networks.host_networks, networks.gateways, networks.tunnel_probe
        ).applicable()
