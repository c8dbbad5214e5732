"""Whether a machine of another node could be here, part by part."""

from __future__ import annotations

import logging
from collections.abc import Awaitable, Callable

import trio

from novacron.address import join_address
from novacron.component import JsonObject
from novacron.errors import NovaCronError
from novacron.orchestration.migration.adaptation import Adaptation
from novacron.orchestration.migration.offer import Offer
from novacron.orchestration.peers import told
from novacron.orchestration.vms.admission import Admission, check_ports
from novacron.orchestration.vms.inventory import Inventory
from novacron.orchestration.vms.power import Power
from novacron.orchestration.vms.provisioner import Provisioner
from novacron.record import Record
from novacron.text import readable
from novacron.vm.errors import VmConflictError, VmInvalidError, VmUnavailableError
from novacron.vm.hypervisor import Hypervisor
from novacron.vm.qemu import command_line
from novacron.vm.qemu.command_line import CPU_MODEL
from novacron.vm.qemu.cpu_probe import CpuProbeError
from novacron.vm.qemu.machine_types import bootable_machine_type, check_machine_type
from novacron.vm.spec import Vm
from novacron.vm.storage.layers import needed
from novacron.vm.storage.pools import Pools
from novacron.vm.storage.volumes import directory_of

log = logging.getLogger("novacron.vm")


class Check(Record):
    part: str
    """node, processor, memory, disks or network."""
    text: str
    """Describes this host's side of the check."""
    error: NovaCronError | None

    def to_wire(self) -> JsonObject:
        return {
            "part": self.part,
            "text": self.text,
            "error": told(self.error) if self.error else None,
        }


class Preflight:
    def __init__(
        self,
        inventory: Inventory,
        pools: Pools,
        hypervisor: Hypervisor,
        power: Power,
        admission: Admission,
        provisioner: Provisioner,
    ) -> None:
        self._inventory = inventory
        self._pools = pools
        self._hypervisor = hypervisor
        self._power = power
        self._admission = admission
        self._provisioner = provisioner

    async def look(self, offer: Offer, adaptation: Adaptation) -> list[Check]:
        """Every part, whatever is wrong with the others."""
        machine = adaptation.machine()
        parts: dict[str, Callable[[Offer, Adaptation, Vm], Awaitable[str]]] = {
            "node": self._node,
            "processor": self._processor,
            "memory": self._memory,
            "disks": self._disks,
            "network": self._network,
        }
        found = []
        for part, look in parts.items():
            try:
                found.append(Check(part, await look(offer, adaptation, machine), None))
            except NovaCronError as exc:
                found.append(Check(part, "", exc))
        return found

    async def _node(self, offer: Offer, adaptation: Adaptation, machine: Vm) -> str:
        self._admission.check_cordon(machine.name)
        if machine.id in self._inventory.machines:
            raise VmConflictError(f"{machine.name} is on this node already")
        self._inventory.check_name(machine.name)
        await self._provisioner.check(machine)
        return "it takes machines, and has none of this name"

    async def _processor(self, offer: Offer, adaptation: Adaptation, machine: Vm) -> str:
        model = machine.cpu_model or CPU_MODEL
        if not offer.runs_there:
            return f"{model}, and it is not to run there now"
        facts = await self._hypervisor.facts()
        accelerator = facts.accelerator.name
        if offer.running and accelerator != offer.accelerator:
            raise VmUnavailableError(
                f"{machine.name} cannot go on here while it runs",
                why=f"it runs on {offer.accelerator}, and machines here on {accelerator}: "
                f"{facts.accelerator.why}",
                remedy="move it with --offline",
            )
        qemu = facts.qemu
        if offer.running:
            what = f"{machine.name} cannot migrate here live"
            check_machine_type(qemu, machine, what, "migrate it with --offline")
        machine_type = bootable_machine_type(qemu, machine.machine_type)
        text = f"{model} on {accelerator}, QEMU {qemu.text}"
        if machine_type != machine.machine_type:
            text += f"; the machine type changes from {machine.machine_type} to {machine_type}"
        try:
            cpu = await self._hypervisor.cpu.probe(qemu, accelerator, machine_type, model)
        except CpuProbeError as exc:
            # The QEMU that receives the guest is checked as well, before any memory is sent.
            log.warning("%s", exc, extra={"vm": machine.name})
            return f"{text}; not checked in advance: {exc}"
        except VmInvalidError as exc:
            raise VmUnavailableError(
                f"QEMU {qemu.text} here refuses the CPU model {model}",
                why=exc.why,
                remedy=f"run `novacron vm edit {machine.name} --cpu-model auto`, then migrate it "
                "with --offline",
            ) from exc
        if offer.running:
            offer.check_cpu(cpu)
            if offer.cpu is None:
                text += "; vendors not compared: the source node is of an earlier release"
        return text

    async def _memory(self, offer: Offer, adaptation: Adaptation, machine: Vm) -> str:
        self._admission.check_size(machine)
        wanted = readable(machine.memory_bytes)
        if not offer.runs_there:
            return f"{wanted}, and it is not to run there now"
        running = self._power.running()
        self._admission.check_room(machine, running)
        if offer.running:
            facts = await self._hypervisor.facts()
            size = command_line.memory_bytes(machine, facts.accelerator.name, facts.qemu.version)
            if size != offer.memory_bytes:
                raise VmUnavailableError(
                    f"{machine.name} cannot go on here while it runs",
                    why=f"QEMU {facts.qemu.text} here would give it another memory than it has",
                    remedy="move it with --offline, or have one version of QEMU on both nodes",
                )
        view = self._admission.view(running)
        free = view["memory_limit_bytes"] - view["memory_committed_bytes"]
        cpus = view["cpus_limit"] - view["cpus_committed"]
        return f"{wanted} of {readable(free)}, {machine.cpus} of {cpus} processors"

    async def _disks(self, offer: Offer, adaptation: Adaptation, machine: Vm) -> str:
        await self._check_no_files_here(adaptation, machine)
        kept = [(adaptation.pool(file.pool), file.size_bytes) for file in adaptation.files()]
        sizes = adaptation.disk_bytes()
        found = []
        for name in sorted({disk.pool for disk in machine.disks} | {machine.pool}):
            if name in adaptation.stays:
                found.append(f"those in the pool {name} stay where they are")
                continue
            size = sum(sizes.get(one.id, 0) for one in machine.disks if one.pool == name)
            size += sum(size for pool, size in kept if pool == name)
            pool = self._pools.get(name)
            await self._pools.require(pool, size, machine.name)
            free = (await self._pools.space(pool)).free_bytes
            found.append(f"{readable(size)} of {readable(free)} in the pool {name}")
        return ", ".join(found)

    async def _check_no_files_here(self, adaptation: Adaptation, machine: Vm) -> None:
        """Files of the VM in a pool that it is to be copied into are most likely the source's own, seen
        through a shared mount. The copy would overwrite them, and its rollback would delete them."""
        if machine.id in self._inventory.machines:
            return  # The check of the node refuses that, and the files are this node's.
        pools = {layer.pool for layer in needed(machine)} | {machine.pool}
        for name in sorted(pools - adaptation.stays):
            directory = trio.Path(self._pools.get(name).place(directory_of(machine.id)))
            if await directory.is_dir() and list(await directory.iterdir()):
                raise VmConflictError(
                    f"the pool {name} on the destination already holds files of {machine.name}",
                    why=f"{directory} exists, and the two nodes do not both list {name} as shared",
                    remedy="if both nodes mount this directory, give the pool the same name and add "
                    "it to vm.shared_pools on both; otherwise move the leftover files away",
                    key="vm.shared_pools",
                )

    async def _network(self, offer: Offer, adaptation: Adaptation, machine: Vm) -> str:
        ports = [port for nic in machine.nics for port in nic.publish]
        named = ", ".join(join_address(port.host_address, port.host_port) for port in ports)
        if not ports:
            return "no ports of the host"
        if not offer.runs_there:
            return f"{named}, and it is not to run there now"
        await check_ports(machine, self._power.running())
        return f"{named}: free"
