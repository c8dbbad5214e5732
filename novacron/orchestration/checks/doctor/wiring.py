"""Constructs the checks of the doctor."""

from __future__ import annotations

from collections.abc import Mapping
from functools import partial
from typing import TYPE_CHECKING

from novacron.files.disk_reserve import DiskReserve
from novacron.orchestration.backups.component import Backups
from novacron.orchestration.checks.doctor.api_certificate import check_api_certificate
from novacron.orchestration.checks.doctor.backup_targets import target_checks
from novacron.orchestration.checks.doctor.confinement import check_running_vms
from novacron.orchestration.checks.doctor.cpu import check_cpus
from novacron.orchestration.checks.doctor.disk import check_disk
from novacron.orchestration.checks.doctor.disk_errors import check_disk_errors
from novacron.orchestration.checks.doctor.freezing import check_freezing
from novacron.orchestration.checks.doctor.memory import check_memory_reserve
from novacron.orchestration.checks.doctor.networks import GuestNetworkChecks
from novacron.orchestration.checks.doctor.paths import path_checks
from novacron.orchestration.checks.doctor.pools import check_lost_pool
from novacron.orchestration.checks.doctor.projects import project_checks
from novacron.orchestration.checks.doctor.runner import Check
from novacron.orchestration.checks.doctor.secrets import check_secrets
from novacron.orchestration.checks.doctor.secure_boot import check_secure_boot
from novacron.orchestration.checks.doctor.service import Doctor
from novacron.orchestration.checks.doctor.sites import site_checks
from novacron.orchestration.checks.doctor.volume_groups import volume_group_checks
from novacron.orchestration.feature import Feature, FeatureServices, Services
from novacron.orchestration.frame.containment import contained
from novacron.orchestration.frame.records.data_network import named_network
from novacron.orchestration.host import Host
from novacron.orchestration.host.context import NodeContext
from novacron.orchestration.networks.component import GuestNetworks
from novacron.orchestration.nodes.addresses.probe import PathProbe
from novacron.orchestration.nodes.addresses.second_address import SecondAddress
from novacron.orchestration.nodes.component import Nodes
from novacron.orchestration.projects.component import Projects
from novacron.orchestration.sites.pairing.component import SitePairing
from novacron.orchestration.storage.lvm.component import Lvm
from novacron.orchestration.storage.pool_losses import find_losses, lost_copies
from novacron.vm.errors import VmUnavailableError

if TYPE_CHECKING:
    from novacron import responses
    from novacron.security.pki.api_certificate import ApiCertificate


class DoctorServices(FeatureServices):
    def __init__(
        self,
        host: Host,
        context: NodeContext,
        networks: GuestNetworks | None,
        backups: Backups | None,
        reserve: DiskReserve,
        projects: Projects | None,
        sites: SitePairing | None,
        paths: PathProbe | None,
        lvm: Lvm | None,
        nodes: Nodes | None,
    ) -> None:
        self.paths = paths
        """None on a node without the network component."""
        self.second_address = SecondAddress(paths) if paths else None
        self._sites = sites
        self._lvm = lvm
        self._nodes = nodes
        self._projects = projects
        self._cluster = context.cluster
        self._reserve = reserve
        self._backups = backups
        self._networks = networks
        self._doctor = Doctor(context, host.hypervisor, host.pools, self._more_checks)
        self._host = host
        self._context = context

    async def open(self) -> None:
        with contained("remove leftovers of the doctor's tests"):
            await self._doctor.remove_leftovers()

    async def run_host_checks(
        self, timeout_seconds: float, certificate: ApiCertificate | None, more: Mapping[str, Check]
    ) -> responses.DoctorReport:
        await _to_check(self._networks)
        backups = await _to_check(self._backups)
        targets = {} if backups is None else await target_checks(backups.probes)
        if projects := await _to_check(self._projects):
            targets = {**targets, **project_checks(projects, self._cluster)}
        if sites := await _to_check(self._sites):
            targets = {**targets, **site_checks(sites.administration)}
        if lvm := await _to_check(self._lvm):
            targets = {**targets, **volume_group_checks(lvm, self._host.pools.given_up)}
        if nodes := await _to_check(self._nodes):
            targets = {**targets, "cpu": partial(check_cpus, self._host, nodes, self._cluster)}
        if certificate is not None:
            targets = {**targets, "api-certificate": partial(check_api_certificate, certificate)}
        return await self._doctor.run_host_checks(timeout_seconds, {**targets, **more})

    def _more_checks(self) -> Mapping[str, Check]:
        disk = partial(check_disk, self._reserve)
        secure_boot = partial(check_secure_boot, self._host.inventory, self._host.pools)
        own: dict[str, Check] = {"disk": disk, "secure-boot": secure_boot}
        own["secrets"] = partial(check_secrets, self._context)
        own["running-vms"] = lambda: check_running_vms(self._host.power.all_guests())
        own["memory"] = lambda: check_memory_reserve(
            self._host.admission.capacity, self._host.power.running()
        )
        own["vm-disks"] = partial(check_disk_errors, self._host)
        own["freezing"] = lambda: check_freezing(
            self._host.inventory.vms.values(), self._context.hooks.site_round_seconds
        )
        if self.paths is not None:
            own |= path_checks(self.paths, named_network(self._cluster), self._cluster)
        return {**own, **self._lost_pool_checks(), **self._network_checks()}

    def _lost_pool_checks(self) -> Mapping[str, Check]:
        pools, inventory = self._host.pools, self._host.inventory
        lost: dict[str, set[str]] = {name: set() for name in pools.given_up & {*pools.configured()}}
        usable = {pool.name for pool in pools.all()}
        copies = lost_copies(self._context.hooks.site_copies_on(self._context.own.id))
        for loss in (*find_losses(inventory.vms.values(), inventory.images, ()), *copies):
            if loss.pool not in usable:
                owner = f"VM {loss.vm}" if loss.vm else f"{loss.kind} {loss.name}"
                lost.setdefault(loss.pool, set()).add(owner)
        return {f"pool {one}": partial(check_lost_pool, pools, one, lost[one]) for one in lost}

    def _network_checks(self) -> Mapping[str, Check]:
        if self._networks is None or (networks := self._networks.loaded) is None:
            return {}
        return GuestNetworkChecks(
            networks.topology,
            networks.host_networks,
            networks.gateways,
            networks.tunnel_probe,
            networks.host_watch,
        ).applicable()


async def _to_check(feature: Feature[Services] | None) -> Services | None:
    try:
        return None if feature is None else await feature.use()
    except VmUnavailableError:
        return None  # The check "node" reports a component that is down.
