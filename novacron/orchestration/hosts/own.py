"""This node's report of its host and VMs."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import Final

import trio

from novacron import __version__
from novacron.component import JsonObject
from novacron.environment.machine import Machine as Host
from novacron.environment.probes.network import fastest_bps, interfaces
from novacron.errors import NovaCronError
from novacron.orchestration.events import Events
from novacron.orchestration.hosts.calls import HostQuery, HostReport
from novacron.orchestration.hosts.status import (
    HeldImage,
    HostStatus,
    PoolSpace,
    Processor,
    processor,
)
from novacron.orchestration.hosts.vm_list import VmList
from novacron.orchestration.peers import Node, Peers
from novacron.orchestration.tasks.queue import Tasks
from novacron.orchestration.vms.admission import Admission
from novacron.orchestration.vms.inventory import Inventory
from novacron.orchestration.vms.power import Power
from novacron.orchestration.vms.service import Machines
from novacron.vm.hypervisor import Hypervisor
from novacron.vm.storage.pools import Pool, Pools
from novacron.vm.versions import SPEC_VERSION

POOL_PATIENCE: Final = 0.2
"""After this, a pool's last known usage is reported: a hung mount must not make the node look down.
"""

_CPUINFO: Final = Path("/proc/cpuinfo")


class OwnHost:
    """Reports this host's status and VMs. *mode* returns the current network mode."""

    def __init__(
        self,
        node: Node,
        events: Events,
        pools: Pools,
        inventory: Inventory,
        tasks: Tasks,
        admission: Admission,
        hypervisor: Hypervisor,
        power: Power,
        machines: Machines,
        peers: Peers,
        labels: Mapping[str, str],
        mode: Callable[[], str],
    ) -> None:
        self._node = node
        self._events = events
        self._pools = pools
        self._inventory = inventory
        self._tasks = tasks
        self._admission = admission
        self._hypervisor = hypervisor
        self._power = power
        self._machines = machines
        self._peers = peers
        self._labels = dict(labels)
        self._mode = mode
        self._processor: Processor | None = None
        self._network_bps = 0
        self._spaces: dict[str, PoolSpace] = {}
        self._vms, self._vms_number = VmList(), 0

    async def report(self, query: HostQuery) -> HostReport:
        if query.find is not None:
            return HostReport(
                vms=list(self._machines.listed(self._inventory.matching(query.find))),
                reserving=self._admission.names.reserved_for(query.find),
            )
        number = self._events.number
        host = (await self.status()).to_wire()
        if query.number == number:
            return HostReport(host=host, number=number)
        if query.changes_only and query.number and (changes := self._changes(query.number)):
            return HostReport(
                host=host, number=number, changed=list(changes[0]), removed=changes[1]
            )
        return HostReport(host=host, number=number, vms=list(self._machines.list()))

    def vms(self) -> VmList:
        """Return this node's VMs, each as of its last event."""
        changes = self._changes(self._vms_number)
        self._vms = self._vms.updated(*changes) if changes else VmList(self._machines.list())
        self._vms_number = self._events.number
        return self._vms

    def _changes(self, number: int) -> tuple[Sequence[JsonObject], tuple[str, ...]] | None:
        """Return the VMs changed and the ids removed since version *number*; None if unknown."""
        if self._events.lost(number - 1):
            return None
        ids: set[str] = set()
        for event in self._events.since(number - 1, "vm,task", None):
            ids.update([event.subject] if event.kind == "vm" else self._tasks.holds(event.subject))
        vms = self._inventory.machines
        changed = self._machines.listed(vms[id] for id in ids if id in vms)
        return changed, tuple(id for id in ids if id not in vms)

    async def status(self) -> HostStatus:
        if self._processor is None:
            self._processor = processor(await trio.to_thread.run_sync(_CPUINFO.read_text))
            found = await trio.to_thread.run_sync(interfaces, Host())
            self._network_bps = fastest_bps(found) or 0
        with trio.move_on_after(POOL_PATIENCE):
            async with trio.open_nursery() as nursery:
                for pool in self._pools.all():
                    nursery.start_soon(self._measure, pool)
        return HostStatus(
            id=self._node.id,
            name=self._node.name,
            version=__version__,
            pools=list(self._spaces.values()),
            architecture=self._processor.architecture,
            cpu_model=self._processor.model,
            cpu_features=self._processor.features,
            accelerator=self._hypervisor.accelerator_name,
            # Hundreds of details of nested virtualization would only swell every report.
            kvm_features=sorted(
                name for name in self._hypervisor.cpu.host_features if not name.startswith("vmx-")
            ),
            machine_types=self._hypervisor.last_qemu.machine_types
            if self._hypervisor.last_qemu
            else (),
            spec_version=SPEC_VERSION,
            reserves_names=True,
            has_qemu=not self._hypervisor.qemu_missing,
            network_bps=self._network_bps,
            labels=self._labels,
            mode=self._mode(),
            images=[
                HeldImage(image.id, image.name, image.kind, image.sha256, image.file_bytes)
                for image in self._inventory.images.values()
            ],
            sees=self._peers.sees(),
            **self._admission.view(self._power.running()),
        )

    async def _measure(self, pool: Pool) -> None:
        try:
            space = await self._pools.space(pool)
        except NovaCronError:
            self._spaces.pop(pool.name, None)
        else:
            self._spaces[pool.name] = PoolSpace(pool.name, pool.shared, *space)
