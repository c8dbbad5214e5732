"""The list of the doctor's checks, and those that need only the node itself."""

from __future__ import annotations

import contextlib
import logging
import platform
import re
from collections.abc import Callable, Mapping
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING

import trio

from novacron import __version__
from novacron.environment.host_files import HostFiles as Host
from novacron.errors import NovaCronError
from novacron.orchestration.checks.doctor import (
    bridges,
    etcd,
    host,
    host_watchdog,
    kvm,
    launcher,
    pci,
    pools,
    versions,
)
from novacron.orchestration.checks.doctor.confinement import ConfinementTrial
from novacron.orchestration.checks.doctor.findings import (
    NODE_UNIT,
    Finding,
    failed,
    from_error,
    ok,
    report,
    warning,
)
from novacron.orchestration.checks.doctor.runner import Check, run_checks
from novacron.orchestration.checks.doctor.trial_vm import CLEANUP_SECONDS, TrialVm
from novacron.orchestration.frame.peer_calls import Empty
from novacron.orchestration.host.context import NodeContext
from novacron.pacing import clock
from novacron.vm.errors import VmError
from novacron.vm.hypervisor import Hypervisor
from novacron.vm.networks.bridges import Bridges
from novacron.vm.networks.client import NetworkServiceClient
from novacron.vm.networks.host_service import NetworkService
from novacron.vm.qemu.launcher import Launcher
from novacron.vm.storage.pools import Pools

if TYPE_CHECKING:
    from novacron import responses

log = logging.getLogger("novacron.orchestration")


class Doctor:
    """Runs the host checks. Constructed in a worker thread, since it fingerprints the code."""

    def __init__(
        self,
        context: NodeContext,
        hypervisor: Hypervisor,
        storage: Pools,
        network_checks: Callable[[], Mapping[str, Check]] = dict,
    ) -> None:
        self._network_checks = network_checks
        self._own = context.own
        self._node = context.view
        self._settings = context.vm_settings
        self._data = context.data
        self._hypervisor = hypervisor
        self._pools = storage
        self._peers = context.peers
        self._state = context.state
        self._launcher = Launcher(context.vm_settings, context.data, hypervisor.processes)
        self._trial_vm = TrialVm(context.own.id, hypervisor, self._launcher, storage)
        self._confinement = ConfinementTrial(self._launcher)
        self._code_at_start = versions.code_fingerprint(versions.PACKAGE_DIRECTORY)
        versions.HOST_VERSIONS.serve(context.peers, self._send_versions_to_peer)

    async def remove_leftovers(self) -> None:
        """Remove the test VM that a crash of the node left behind."""
        try:
            with trio.move_on_after(CLEANUP_SECONDS):
                await self._trial_vm.remove_leftovers()
        except (VmError, OSError) as exc:
            log.warning("cannot remove the test VM of novacron doctor: %s", exc)

    async def run_host_checks(
        self, timeout_seconds: float, more: Mapping[str, Check] | None = None
    ) -> responses.DoctorReport:
        unit = host.own_unit(Host())
        findings = await run_checks(
            {**self._applicable_checks(unit), **(more or {})}, timeout_seconds
        )
        if unit is None:
            findings = [(check, _without_unit_commands(finding)) for check, finding in findings]
        return report(self._own.name, findings)

    def _applicable_checks(self, unit: str | None) -> dict[str, Check]:
        settings, this_host = self._settings, Host()
        in_cluster = bool(self._peers.all_nodes())
        external_etcd = self._state is not None and self._state.uses_external_etcd
        accelerator = self._hypervisor.accelerator_name
        checks: dict[str, Check] = {
            "node": self._check_node_health,
            "python": _check_python_version,
            "launcher": partial(launcher.check_launcher_running, self._launcher),
            "qemu": self._check_qemu_version,
            "kvm": partial(kvm.check_kvm, self._launcher, settings.accelerator, accelerator),
            "vm": self._trial_vm.check_vm_can_boot,
            "cgroups": partial(launcher.check_cgroup_limits, self._launcher),
            "landlock": partial(launcher.check_landlock_enforced, self._launcher),
            "confinement": self._confinement.check_vms_are_apart,
            "loopback": partial(launcher.check_loopback_guard, self._launcher, self._hypervisor),
            "huge-pages": partial(host.check_huge_pages, this_host),
            "clock": partial(host.check_clock_synchronised, this_host),
            "shutdown": partial(host.check_shutdown, this_host, unit),
            "etcd": partial(etcd.check_etcd, in_cluster=in_cluster, external=external_etcd),
        }
        if in_cluster or external_etcd:
            checks["quorum"] = self._check_quorum
            checks["watchdog"] = partial(launcher.check_watchdog_priority, self._launcher)
        if host_watchdog.is_applicable(device := self._hypervisor.watchdog):
            checks["host-watchdog"] = partial(host_watchdog.check_host_watchdog, device)
        if in_cluster:
            checks["peers"] = self._check_peer_versions_and_clocks
        for pool in self._pools.all():
            checks[f"pool {pool.name}"] = partial(
                pools.check_pool,
                self._pools,
                pool,
                self._launcher,
                settings.reserved_disk_bytes,
                unit,
            )
        if sum(pool.capabilities.on_file_system for pool in self._pools.all()) > 1:
            checks["twin-pools"] = partial(pools.check_twins, self._pools)
        if settings.bridges and settings.network_service:
            service = NetworkServiceClient(Path(settings.network_service))
            checks["network-service"] = partial(bridges.check_network_service, service)
        prober = NetworkService(settings, self._data)
        for name in settings.bridges:
            checks[f"bridge {name}"] = partial(
                bridges.check_bridge_usable, Bridges(settings), prober, name
            )
        for name in settings.pci_devices:
            checks[f"pci {name}"] = partial(
                pci.check_devices, self._hypervisor.pci, self._launcher, name
            )
        return {**checks, **self._network_checks()}

    async def _check_node_health(self) -> Finding:
        installed = await trio.to_thread.run_sync(
            versions.code_fingerprint, versions.PACKAGE_DIRECTORY
        )
        if installed != self._code_at_start:
            return warning(
                "node.outdated",
                "NovaCron was upgraded or changed after this node started; the node still runs the old code",
                "restart the node; VMs keep running",
                f"systemctl restart {NODE_UNIT}",
            )
        if degraded := self._node.degraded():
            return warning(
                "node.degraded",
                "; ".join(f"{one['name']} is degraded: {one['why']}" for one in degraded),
                "; ".join(str(one["remedy"]) for one in degraded if one.get("remedy"))
                or "see the components' state",
                "novacron components",
            )
        return ok(f"NovaCron {__version__}, no component is degraded")

    async def _check_qemu_version(self) -> Finding:
        try:
            version = (await self._hypervisor.qemu()).text
        except VmError as exc:
            return from_error("qemu.unusable", exc, "reinstall QEMU")
        return versions.check_version_supported(versions.QEMU, version) or ok(version)

    async def _check_quorum(self) -> Finding:
        if self._state is None or not self._state.available:
            return failed(
                "quorum.component_down",
                "this node cannot access the cluster state: the state component is down",
                "check why the component is down",
                "novacron components",
            )
        cluster = await self._state.describe()
        etcd_log = None if self._state.uses_external_etcd else self._data.log / "etcd.log"
        return etcd.check_quorum(cluster, self._own.id, etcd_log)

    async def _check_peer_versions_and_clocks(self) -> Finding:
        return await versions.check_peers(self._peers, await self._versions())

    async def _versions(self) -> dict[str, str | None]:
        """Return the versions of NovaCron, QEMU and etcd on this host; None if one cannot run."""
        found: dict[str, str | None] = {"NovaCron": __version__, "QEMU": None, "etcd": None}
        with contextlib.suppress(NovaCronError):
            found["QEMU"] = (await self._hypervisor.qemu()).text
        with contextlib.suppress(OSError):
            found["etcd"] = await etcd.installed_version()
        return found

    async def _send_versions_to_peer(self, node: str, request: Empty) -> versions.HostVersions:
        return versions.HostVersions(versions=await self._versions(), time=clock.wall())


def _without_unit_commands(finding: Finding) -> Finding:
    """Drop the commands about NovaCron's systemd units, for a node that was started by hand."""
    commands = [one for one in finding.commands if not re.search(r"novacron\S*\.service", one)]
    return finding._replace(commands=commands)


async def _check_python_version() -> Finding:
    version = platform.python_version()
    return versions.check_version_supported(versions.PYTHON, version) or ok(version)
