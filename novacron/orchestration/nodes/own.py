"""This node's report of its host and VMs."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Final

import trio

from novacron import __version__
from novacron.environment.host_files import HostFiles
from novacron.environment.probes.network import fastest_bps, probe_interfaces
from novacron.errors import NovaCronError
from novacron.orchestration.frame.peers import Node, Peers
from novacron.orchestration.host import Host
from novacron.orchestration.host.hooks import Hooks
from novacron.orchestration.host.vm_references import matching_vms
from novacron.orchestration.nodes.calls import HostQuery, HostReport
from novacron.orchestration.nodes.list_versions import ListVersions
from novacron.orchestration.nodes.status import (
    CpuInfo,
    HeldImage,
    HostStatus,
    PoolSpace,
    ReportedLoad,
    parse_cpuinfo,
)
from novacron.orchestration.nodes.vm_list import VmList
from novacron.orchestration.vms.service import VmService
from novacron.placement.hosts import disk
from novacron.units import VmId
from novacron.vm.devices.registry import installed_packages
from novacron.vm.storage.pool import Pool, Space
from novacron.vm.versions import SPEC_VERSION

if TYPE_CHECKING:
    from novacron import responses

POOL_TIMEOUT_SECONDS: Final = 0.2
"""Then a pool's last known usage is reported: a hung mount must not make the node look down."""
VMS_PER_TURN: Final = 250
"""A pass over all VMs lets calls run after this many."""

_CPUINFO: Final = Path("/proc/cpuinfo")


class OwnHost:
    """Reports this host's status and VMs. *mode* returns the current network mode."""

    def __init__(
        self,
        host: Host,
        node: Node,
        vms: VmService,
        peers: Peers,
        labels: Mapping[str, str],
        mode: Callable[[], str],
        hooks: Hooks,
    ) -> None:
        self._node = node
        self._events = host.events
        self._pools = host.pools
        self._inventory = host.inventory
        self._tasks = host.tasks
        self._admission = host.admission
        self._hypervisor = host.hypervisor
        self._power = host.power
        self._vm_service = vms
        self._peers = peers
        self._labels = dict(labels)
        self._mode = mode
        self._loads = hooks.loads
        self._outages = hooks.outages
        self._cpu: CpuInfo | None = None
        self._network_bits_per_second = 0
        self._spaces: dict[str, PoolSpace] = {}
        self._vms, self._vms_number = VmList(), 0
        self._versions = ListVersions()
        self.last_status: HostStatus | None = None
        """For callers that must not wait for pools. Each report to the other nodes renews it."""

    async def report(self, query: HostQuery) -> HostReport:
        """Build this node's response to a peer's query for its host status and VMs."""
        if query.find is not None:
            return HostReport(
                vms=list(self._vm_service.summarize(matching_vms(self._inventory, query.find))),
                reserving=self._admission.names.reserved_for(query.find),
            )
        number = self._events.number
        host = None if query.host_number == number else (await self.status()).to_wire()
        if query.projects is not None:
            return HostReport(host=host, of_projects=list(self._vm_service.list(query.projects)))
        if query.version is not None:
            report = self._versions.report(await self._summarize_all(), query.version)
            return report.model_copy(update={"host": host, "number": number})
        if query.number == number:
            return HostReport(host=host, number=number)
        if query.changes_only and query.number and (changes := self._changes_since(query.number)):
            return HostReport(
                host=host, number=number, changed=list(changes[0]), removed=changes[1]
            )
        return HostReport(host=host, number=number, vms=await self._summarize_all())

    async def _summarize_all(self) -> list[responses.VmSummary]:
        """What changes meanwhile has an event after the report's number, and so is sent again."""
        vms = self._inventory.vms
        ids = sorted(vms, key=lambda id: vms[id].name.lower())
        found: list[responses.VmSummary] = []
        for start in range(0, len(ids), VMS_PER_TURN):
            if start:
                await trio.lowlevel.checkpoint()
            batch = ids[start : start + VMS_PER_TURN]
            found += self._vm_service.summarize(vms[id] for id in batch if id in vms)
        return found

    def vms(self) -> VmList:
        """Return this node's VMs, each as of its last event."""
        changes = self._changes_since(self._vms_number)
        self._vms = self._vms.with_changes(*changes) if changes else VmList(self._vm_service.list())
        self._vms_number = self._events.number
        return self._vms

    def _changes_since(
        self, number: int
    ) -> tuple[Sequence[responses.VmSummary], tuple[VmId, ...]] | None:
        """Return the VMs changed and the ids removed since version *number*; None if unknown."""
        if self._events.lost(number - 1):
            return None
        ids: set[VmId] = set()
        for event in self._events.since(number - 1, "vm,task", None, with_repeats=True):
            held = [event.subject] if event.kind == "vm" else self._tasks.holds(event.subject)
            ids.update(map(VmId, held))
        vms = self._inventory.vms
        changed = self._vm_service.summarize(vms[id] for id in ids if id in vms)
        return changed, tuple(id for id in ids if id not in vms)

    async def status(self, *, measures_pools: bool = True) -> HostStatus:
        """Return this host's capacity, CPU, pools, images and reachable peers.

        Reading the pools costs the most. Unless it *measures_pools*, they are as last read.
        """
        if self._cpu is None:
            self._cpu = parse_cpuinfo(await trio.to_thread.run_sync(_CPUINFO.read_text))
            found = await trio.to_thread.run_sync(probe_interfaces, HostFiles())
            self._network_bits_per_second = fastest_bps(found) or 0
        if measures_pools or self.last_status is None:
            with trio.move_on_after(POOL_TIMEOUT_SECONDS):
                async with trio.open_nursery() as nursery:
                    for pool in self._pools.all():
                        nursery.start_soon(self._measure_pool_space, pool)
        pci_free = await self._hypervisor.pci.count_free()
        load, vm_loads = meter.report() if (meter := self._loads.loaded) else (None, {})
        self.last_status = HostStatus(
            id=self._node.id,
            name=self._node.name,
            version=__version__,
            pools=[self._spaces[one.name] for one in self._pools.all() if one.name in self._spaces],
            architecture=self._cpu.architecture,
            cpu_model=self._cpu.model,
            cpu_features=self._cpu.features,
            accelerator=self._hypervisor.accelerator_name,
            # Hundreds of details of nested virtualization would only swell every report.
            kvm_features=sorted(
                name for name in self._hypervisor.cpu.host_features if not name.startswith("vmx-")
            ),
            cpu_vendor=self._hypervisor.cpu.vendor,
            machine_types=self._hypervisor.last_qemu.machine_types
            if self._hypervisor.last_qemu
            else (),
            packages=installed_packages(),
            spec_version=SPEC_VERSION,
            reserves_names=True,
            networks=self._admission.networks.ready_networks(),
            pci_free=pci_free,
            has_qemu=not self._hypervisor.qemu_missing,
            network_bps=self._network_bits_per_second,
            labels=self._labels,
            mode=self._mode(),
            images=[
                HeldImage(image.id, image.name, image.kind, image.sha256, image.file_bytes)
                for image in self._inventory.images.values()
            ],
            load=None if load is None else ReportedLoad(*load),
            vm_loads=vm_loads,
            vm_resident_bytes=meter.resident_bytes() if meter else {},
            sees=self._peers.round_trips(),
            bridges=self._admission.usable_bridges(),
            address_bits=self._cpu.address_bits,
            faults=self._faults(),
            detours=sorted(self._peers.detours()),
            **self._admission.view(self._power.running()),
        )
        return self.last_status

    def _faults(self) -> dict[str, Sequence[str]]:
        """Return the outages, and the faults of pools for which admission has errors of its own."""
        found = dict(outages.faults()) if (outages := self._outages.loaded) else {}
        for pool in self._pools.all():
            space = self._spaces.get(pool.name)
            if absent := self._pools.absence_error([pool.name]):
                found[absent.what] = [disk(pool.name)]
            elif space and space.free_bytes < self._pools.reserved_bytes:
                found[f"pool {pool.name} is full"] = [disk(pool.name)]
        return found

    async def _measure_pool_space(self, pool: Pool) -> None:
        try:
            space = await self._pools.space(pool)
        except NovaCronError:
            self._spaces.pop(pool.name, None)
        else:
            self.note_space(pool, space)

    def note_space(self, pool: Pool, space: Space) -> None:
        """Have :meth:`status` report a pool, also one that never responds within its short wait."""
        self._spaces[pool.name] = PoolSpace(
            pool.name, pool.shared, space.size_bytes, space.free_bytes
        )
