"""Checks whether an offered VM can migrate to this node, part by part."""

from __future__ import annotations

import logging
from collections.abc import Awaitable, Callable
from functools import partial

from novacron.errors import NovaCronError
from novacron.orchestration.frame.peers import encode_error
from novacron.orchestration.host import Host
from novacron.orchestration.host.admission import Part, Purpose
from novacron.orchestration.host.guest_capacity import describe_need
from novacron.orchestration.host.lesser_cpu import fitted_here
from novacron.orchestration.migration.adaptation import StorageMapping
from novacron.orchestration.migration.messages import CheckResult, Refusal
from novacron.orchestration.migration.offer import Offer
from novacron.orchestration.migration.shared_storage import pool_mismatch_error
from novacron.parsing.address import join_address
from novacron.parsing.text import format_count, format_size
from novacron.placement.default_cpu import BOOTS_WITHOUT, describe_flags, flags_lost
from novacron.record import Record
from novacron.vm.errors import VmConflictError, VmInvalidError, VmUnavailableError
from novacron.vm.qemu import command_line, ram_padding
from novacron.vm.qemu.command_line import CPU_MODEL
from novacron.vm.qemu.cpu_probe import CpuProbeError
from novacron.vm.qemu.machine_types import bootable_machine_type
from novacron.vm.spec import Vm
from novacron.vm.storage import transfer
from novacron.vm.storage.drivers import pool_driver

log = logging.getLogger("novacron.vm")


class Check(Record):
    part: str
    """node, processor, memory, disks or network."""
    text: str
    """Describes this host's side of the check."""
    error: NovaCronError | None

    def to_peer_message(self) -> CheckResult:
        """Convert the result of a migration preflight check to the form sent to the source."""
        error = Refusal.model_validate(encode_error(self.error)) if self.error else None
        return CheckResult(part=self.part, text=self.text, error=error)


class MigrationPreflight:
    def __init__(self, host: Host) -> None:
        self._inventory = host.inventory
        self._pools = host.pools
        self._hypervisor = host.hypervisor
        self._power = host.power
        self._admission = host.admission

    async def run(
        self, offer: Offer, adaptation: StorageMapping, *, files_received: bool = False
    ) -> list[Check]:
        """Run all migration checks, even after a failure; *files_received* need no more space."""
        vm = adaptation.local_vm()
        parts: dict[Part, Callable[[Offer, StorageMapping, Vm], Awaitable[str]]] = {
            "node": self._check_vm_not_already_here,
            "processor": self._check_cpu_compatible,
            "memory": self._check_memory_size,
            "disks": partial(self._check_disk_space, files_received=files_received),
            "network": self._describe_network,
        }
        refusals = await self._admission.dry_run(
            vm,
            Purpose.MIGRATE,
            runs=offer.runs_on_destination,
            saved_memory=offer.running,
            tolerated=offer.tolerated,
            uses_reserve=offer.drained or offer.uses_reserve,
        )
        found = []
        for part, check in parts.items():
            try:
                text = "" if part in refusals else await check(offer, adaptation, vm)
                found.append(Check(part, text, refusals.get(part)))
            except NovaCronError as exc:
                found.append(Check(part, "", exc))
        return found

    async def _check_vm_not_already_here(
        self, offer: Offer, adaptation: StorageMapping, vm: Vm
    ) -> str:
        if vm.id in self._inventory.vms:
            raise VmConflictError(f"{vm.name} is already on this node")
        return "accepts VMs"

    async def _check_cpu_compatible(self, offer: Offer, adaptation: StorageMapping, vm: Vm) -> str:
        model = vm.cpu_model or CPU_MODEL
        if not offer.runs_on_destination:
            return f"{model} (not checked: the VM stays stopped)"
        facts = await self._hypervisor.capabilities()
        accelerator = facts.accelerator.name
        if offer.running and accelerator != offer.accelerator:
            raise VmUnavailableError(
                f"cannot live-migrate {vm.name} to this node",
                why=f"the VM uses {offer.accelerator}, but this node uses {accelerator}: {facts.accelerator.why}",
                remedy="migrate the VM with --offline",
            )
        qemu = facts.qemu
        machine_type = bootable_machine_type(qemu, vm.machine_type, vm.chipset)
        text = f"{model} on {accelerator}, QEMU {qemu.text}"
        if machine_type != vm.machine_type:
            text += f"; the machine type changes from {vm.machine_type} to {machine_type}"
        # QEMU would reject a flag that it does not know.
        here = await fitted_here(self._hypervisor, vm)
        if offer.running and self._hypervisor.cpu.problem:
            here = vm  # What the host has is unknown, so the next probe must tell.
        if (lost := flags_lost(vm, here)) and not offer.running:
            text += f"; {BOOTS_WITHOUT} {describe_flags(lost)}"
        # The source counts the 1 GiB pages of a large guest among its features.
        probed = command_line.cpu_option(here, accelerator)
        try:
            cpu = await self._hypervisor.cpu.probe(qemu, accelerator, machine_type, probed)
        except CpuProbeError as exc:
            # The QEMU that receives the guest is checked as well, before any memory is sent.
            log.warning("%s", exc, extra={"vm": vm.name})
            return f"{text}; not checked in advance: {exc}"
        except VmInvalidError as exc:
            raise VmUnavailableError(
                f"QEMU {qemu.text} on the destination rejects CPU model {model}",
                why=exc.why,
                remedy=f"run `novacron vm edit {vm.name} --cpu-model auto`, then migrate it "
                "with --offline",
            ) from exc
        if offer.running:
            offer.check_cpu(cpu)
            if offer.cpu is None:
                text += "; vendors not compared: the source runs an older release"
        return text

    async def _check_memory_size(self, offer: Offer, adaptation: StorageMapping, vm: Vm) -> str:
        needed = describe_need(vm)
        if not offer.runs_on_destination:
            return f"{needed} (not checked: the VM stays stopped)"
        running = self._power.running()
        if offer.running:
            facts = await self._hypervisor.capabilities()
            padded = ram_padding.is_padded(offer.memory_bytes)
            size = command_line.memory_bytes(vm, facts.accelerator.name, facts.qemu.version, padded)
            if size != offer.memory_bytes:
                raise VmUnavailableError(
                    f"cannot live-migrate {vm.name} to this node",
                    why=f"QEMU {facts.qemu.text} on the destination would give the VM a different RAM size",
                    remedy="migrate the VM with --offline, or install the same QEMU version on both nodes",
                )
        view = self._admission.view(running)
        uses_reserve = offer.drained or offer.uses_reserve
        limit = view["memory_start_limit_bytes"] if uses_reserve else view["memory_limit_bytes"]
        free = max(0, limit - view["memory_committed_bytes"])
        cpus = view["cpus_limit"] - view["cpus_committed"]
        return f"{needed} of {format_size(free)}, {vm.cpus} of {format_count(cpus, 'vCPU')}"

    async def _check_disk_space(
        self, offer: Offer, adaptation: StorageMapping, vm: Vm, *, files_received: bool
    ) -> str:
        await self._check_storage(offer, adaptation, vm)
        files = () if files_received else adaptation.snapshot_files()
        file_sizes = [(adaptation.pool(file.pool), offer.bytes_of(file)) for file in files]
        sizes = adaptation.disk_bytes()
        found = []
        for name in sorted(transfer.owned_pools(vm)):
            if name in adaptation.shared_pools.values():
                found.append(f"disks in shared pool {name} are not copied")
                continue
            size = sum(sizes.get(one.id, 0) for one in vm.disks if one.pool == name)
            size += sum(size for pool, size in file_sizes if pool == name)
            pool = self._pools.get(name)
            if is_thick := not pool.capabilities.thin_overlays:
                size = transfer.allocated_bytes(
                    self._pools, vm, name, with_snapshots=not files_received
                )
            await self._pools.require_space(pool, size, vm.name, staged=not is_thick)
            free = (await self._pools.space(pool)).free_bytes
            found.append(f"{format_size(size)} of {format_size(free)} in pool {name}")
        return ", ".join(found)

    async def _check_storage(self, offer: Offer, adaptation: StorageMapping, vm: Vm) -> None:
        """Check that shared pools contain the VM's files, and that target pools do not."""
        if vm.id in self._inventory.vms:
            return  # The node check rejects this case, and the files are this node's.
        owned, stays = transfer.owned_pools(vm), set(adaptation.shared_pools.values())
        await self._pools.require_present(owned)
        unproven = adaptation.declared - adaptation.shared_pools.keys()
        if different := unproven & transfer.owned_pools(offer.machine):
            raise pool_mismatch_error(min(different))
        if missing := await transfer.missing_volume(self._pools, vm, owned & stays):
            raise pool_mismatch_error(missing.pool)
        for pool in map(self._pools.get, sorted(owned - stays)):
            driver = pool_driver(self._pools, pool)
            if await driver.has_files(vm.id):
                raise driver.occupied_error(vm)

    async def _describe_network(self, offer: Offer, adaptation: StorageMapping, vm: Vm) -> str:
        found = [f"network {nic.network}: ready" for nic in vm.nics if nic.network]
        if vm.published_ports() or not found:
            found.append(self._describe_published_ports(offer, vm))
        return "; ".join(found)

    def _describe_published_ports(self, offer: Offer, vm: Vm) -> str:
        ports = vm.published_ports()
        named = ", ".join(join_address(port.host_address, port.host_port) for port in ports)
        if not ports:
            return "no published ports"
        if not offer.runs_on_destination:
            return f"{named} (not checked: the VM stays stopped)"
        return f"{named}: free"
