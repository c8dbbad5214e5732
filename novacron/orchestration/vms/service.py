"""Operations on virtual machines: list, create, edit, delete. Every request is checked
whole before anything is made; what takes time, or has effects on disk, becomes a task."""

from __future__ import annotations

import time
from collections.abc import Sequence

import trio

from novacron.component import JsonObject
from novacron.orchestration.requests import (
    CreateVm,
    DeleteVm,
    EditVm,
    OfVm,
)
from novacron.orchestration.tasks.queue import Task, Tasks
from novacron.orchestration.vms.admission import Admission, check_ports
from novacron.orchestration.vms.archives import Archives
from novacron.orchestration.vms.blueprint import describe
from novacron.orchestration.vms.clones import Clones
from novacron.orchestration.vms.cpu_model import checked_cpu_model
from novacron.orchestration.vms.disks import Disks
from novacron.orchestration.vms.fence import Fence
from novacron.orchestration.vms.guest_access import GuestAccess
from novacron.orchestration.vms.inventory import Inventory
from novacron.orchestration.vms.power import Power
from novacron.orchestration.vms.power_commands import PowerCommands
from novacron.orchestration.vms.provisioner import Provisioner
from novacron.orchestration.vms.snapshots import Snapshots
from novacron.orchestration.vms.survival import check_survives
from novacron.orchestration.vms.views import details, summary
from novacron.units import MIB
from novacron.vm.errors import (
    VmConflictError,
    VmNotFoundError,
)
from novacron.vm.hypervisor import Hypervisor
from novacron.vm.spec import Vm
from novacron.vm.storage.pools import Pools

_AT_ONCE = {
    "name",
    "restart",
    "autostart",
    "after",
    "ready",
    "near",
    "away_from",
    "where",
    "network_bps",
    "on_node_loss",
    "on_host_shutdown",
    "replicate_seconds",
}
"""The fields that may change while a machine runs."""


class Machines:
    """The virtual machines of this node."""

    def __init__(
        self,
        inventory: Inventory,
        hypervisor: Hypervisor,
        power: Power,
        admission: Admission,
        tasks: Tasks,
        provisioner: Provisioner,
        snapshots: Snapshots,
        disks: Disks,
        clones: Clones,
        archives: Archives,
        commands: PowerCommands,
        access: GuestAccess,
        node_name: str,
        pools: Pools,
        fence: Fence,
    ) -> None:
        self._node = {"node": node_name}
        self._fence = fence
        self._inventory = inventory
        self._pools = pools
        self._hypervisor = hypervisor
        self._power = power
        self._admission = admission
        self._tasks = tasks
        self._provisioner = provisioner
        # Each takes a request and its caller, and returns the task.
        self.snapshot = snapshots.take
        self.restore = snapshots.restore
        self.delete_snapshot = snapshots.delete
        self.clone = clones.clone
        self.add_disk = disks.add
        self.resize_disk = disks.resize
        self.remove_disk = disks.remove
        self.send = archives.send
        self.receive = archives.receive
        self._commands = commands
        self.start = commands.start
        self.stop = commands.stop
        self.restart = commands.restart
        self.execute = access.execute
        self.log = access.log
        self.console = access.console
        self.screen = access.screen
        self.port = access.port

    # --- Looking ---------------------------------------------------------------------------------

    def list(self) -> Sequence[JsonObject]:
        """All, by name. Asks nobody: a machine that hangs holds up no list."""
        busy = self._tasks.all_busy()
        accelerator = self._hypervisor.accelerator_name
        return [
            summary(machine, self._power, busy.get(machine.id, ""), accelerator)
            | self._in_cluster(machine)
            for machine in sorted(
                self._inventory.machines.values(), key=lambda machine: machine.name.lower()
            )
        ]

    def has(self, reference: str) -> bool:
        """Whether it is here. Raises VmInvalidError: several ids begin so."""
        try:
            self._inventory.machine(reference)
        except VmNotFoundError:
            return False
        return True

    async def view(self, reference: str) -> JsonObject:
        """One machine, with its disks, networks and snapshots."""
        machine = self._inventory.machine(reference)
        guest = self._power.guests.get(machine.id)
        used = await trio.to_thread.run_sync(self._used, machine)
        copied_at = (self._fence.replica(machine) or {}).get("copied_at")
        return {
            **summary(
                machine,
                self._power,
                self._tasks.all_busy().get(machine.id, ""),
                self._hypervisor.accelerator_name,
            ),
            **details(machine, guest, used, str(self._hypervisor.directory(machine.id))),
            **self._in_cluster(machine),
            "possible_loss_seconds": copied_at and max(0.0, time.time() - copied_at),
        }

    def _in_cluster(self, machine: Vm) -> JsonObject:
        return {
            **self._node,
            "exposed": self._fence.exposed(machine),
            "replica": self._fence.replica(machine),
        }

    def _used(self, machine: Vm) -> dict[str, int]:
        found = {}
        for disk in machine.disks:
            try:
                found[disk.id] = self._hypervisor.path(disk).stat().st_blocks * 512
            except OSError:
                found[disk.id] = 0
        return found

    # --- Making and unmaking ---------------------------------------------------------------------

    async def create(self, wanted: CreateVm, caller: str, machine_type: str = "") -> Task:
        """Without a *machine_type* it gets this QEMU's newest.

        Raises VmError: it cannot be made, and nothing was.
        """
        self.check_new(wanted.name)
        facts = await self._hypervisor.facts()
        if wanted.cpu_model is not None:
            model = await checked_cpu_model(self._hypervisor, wanted.cpu_model)
            wanted = wanted.model_copy(update={"cpu_model": model})
        machine = describe(wanted, self._inventory, machine_type or facts.qemu.machine_type)
        self._check_apart(machine)
        check_survives(machine, self._inventory.images, self._pools.all())
        self._admission.check_size(machine)
        if wanted.start:
            self._admission.check_room(machine, self._power.running())
            await check_ports(machine, self._power.running())
        await self._provisioner.check(machine)
        return await self._provisioner.create(machine, start=wanted.start, caller=caller)

    def check_new(self, name: str) -> None:
        """Raises VmConflictError: no new machine may come here, or none of that name."""
        self._admission.check_cordon(name)
        self._inventory.check_name(name)

    def _check_apart(self, machine: Vm) -> None:
        """Raises VmConflictError: it is to be on another node than one that is here."""
        for other in self._inventory.machines.values():
            if other.name in machine.away_from or machine.name in other.away_from:
                raise VmConflictError(
                    f"cannot put {machine.name} on this node",
                    why=f"{other.name} is here, and the two keep away from each other",
                    remedy="choose another node with --on",
                )

    async def delete(self, wanted: DeleteVm, caller: str) -> Task:
        machine = self._inventory.machine(wanted.vm)
        if machine.id in self._power.guests and not wanted.force:
            raise VmConflictError(
                f"{machine.name} is running",
                remedy=f"stop it first, or delete it all the same: novacron vm delete --force {machine.name}",
            )
        return await self._provisioner.delete(machine, caller=caller)

    async def edit(self, wanted: EditVm) -> JsonObject:
        """Change the description. What a running machine takes only at its next start is said."""
        if wanted.cpu_model is not None:
            # First: the VM may change while QEMU is asked.
            model = await checked_cpu_model(self._hypervisor, wanted.cpu_model)
            wanted = wanted.model_copy(update={"cpu_model": model})
        machine = self._inventory.machine(wanted.vm)
        self._check_idle(machine)
        given = wanted.model_dump(exclude={"vm", "eject", "publish", "after"}, exclude_none=True)
        changes = {key: value for key, value in given.items() if value != getattr(machine, key)}
        if "memory_bytes" in changes:
            changes["memory_bytes"] = changes["memory_bytes"] // MIB * MIB
        if "name" in changes:
            self._inventory.check_name(changes["name"], machine.id)
        if wanted.after is not None:
            changes["after"] = tuple(self._inventory.machine(name).name for name in wanted.after)
        if wanted.publish is not None:
            nics = self._published(machine, wanted)
            if nics != machine.nics:
                changes["nics"] = nics
        if wanted.eject:
            changes["disks"] = tuple(disk for disk in machine.disks if disk.kind != "cdrom")
        changed = machine.model_copy(update=changes)
        self._admission.check_size(changed)
        if changes.keys() & {"on_node_loss", "replicate_seconds"}:
            check_survives(changed, self._inventory.images, self._pools.all())
        running = machine.id in self._power.guests
        if wanted.publish is not None:
            # A machine that runs holds its own ports.
            await check_ports(changed, self._power.running(), machine if running else None)
        # A QEMU that was started to outlive the launcher would do so unwatched.
        unbound = changes.get("on_node_loss") == "restart"
        if running and (unbound or changes.keys() - _AT_ONCE):
            changed = changed.model_copy(update={"restart_needed": True})
        await self._inventory.save(changed)
        if "name" in changes:
            self._power.renamed(machine.id, changed.name)
        await self._fence.share(changed)
        return await self.view(machine.id)

    def _published(self, machine: Vm, wanted: EditVm) -> tuple[object, ...]:
        assert wanted.publish is not None
        ports = tuple(port.stored() for port in wanted.publish)
        return tuple(
            nic.model_copy(update={"publish": ports if index == 0 else nic.publish})
            for index, nic in enumerate(machine.nics)
        )

    async def pause(self, request: OfVm) -> JsonObject:
        await self._commands.pause(request)
        return await self.view(request.vm)

    async def resume(self, request: OfVm) -> JsonObject:
        await self._commands.resume(request)
        return await self.view(request.vm)

    def _check_idle(self, machine: Vm) -> None:
        if busy := self._tasks.busy(machine.id):
            raise VmConflictError(
                f"cannot change {machine.name} now",
                why=f"a task works on it ({busy})",
                remedy="wait for it, or cancel it: novacron task list",
            )
