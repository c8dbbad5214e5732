"""Operations on virtual machines: list, create, start, stop, edit, delete. Every request is checked
whole before anything is made; what takes time, or has effects on disk, becomes a task."""

from __future__ import annotations

import time
from base64 import b64decode, b64encode
from collections.abc import Awaitable, Callable, Sequence
from pathlib import Path

import trio

from novacron.component import JsonObject
from novacron.orchestration.requests import (
    CreateVm,
    DeleteVm,
    EditVm,
    Execute,
    OfVm,
    ReadLog,
    RestartVm,
    StopVm,
)
from novacron.orchestration.tasks.queue import Task, TaskContext, Tasks
from novacron.orchestration.vms.admission import Admission, check_ports
from novacron.orchestration.vms.archives import Archives
from novacron.orchestration.vms.blueprint import describe
from novacron.orchestration.vms.clones import Clones
from novacron.orchestration.vms.cpu_model import checked_cpu_model
from novacron.orchestration.vms.disks import Disks
from novacron.orchestration.vms.inventory import Inventory
from novacron.orchestration.vms.power import Power, check_here
from novacron.orchestration.vms.provisioner import Provisioner
from novacron.orchestration.vms.snapshots import Snapshots
from novacron.orchestration.vms.survival import check_survives
from novacron.orchestration.vms.views import details, summary
from novacron.units import MIB
from novacron.unix_sockets import connect
from novacron.vm.errors import (
    VmConflictError,
    VmInvalidError,
    VmNotFoundError,
    VmUnavailableError,
)
from novacron.vm.hypervisor import Hypervisor
from novacron.vm.qemu.allowances import scaled_seconds
from novacron.vm.qemu.command_line import CONSOLE, CONSOLE_LOG, SCREEN
from novacron.vm.qemu.guest import LONGEST_START_SECONDS, Guest
from novacron.vm.spec import Vm
from novacron.vm.storage.pools import Pools

START_DEADLINE = LONGEST_START_SECONDS + 120.0
"""Seconds for the task, with its time in the queue; more for a large guest."""
"""Seconds that a start may take in all, its wait for its turn included."""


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
        node_name: str,
        pools: Pools,
    ) -> None:
        self._node = {"node": node_name}
        self.replica: Callable[[Vm], JsonObject | None] = lambda machine: None
        """Where the replica of a machine is, and how old."""
        self.exposed: Callable[[Vm], str] = lambda machine: ""
        """Why no other node would start a machine now that is to survive this one."""
        self.shared: Callable[[Vm], Awaitable[None]] = _at_once
        """Returns once a change of such a machine survives this node too; raises VmUnavailableError."""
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
        tasks.handle("vm.start", self._start)
        tasks.handle("vm.stop", self._stop)
        tasks.handle("vm.restart", self._restart)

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
        copied_at = (self.replica(machine) or {}).get("copied_at")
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
        return {**self._node, "exposed": self.exposed(machine), "replica": self.replica(machine)}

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
        await self.shared(changed)
        return await self.view(machine.id)

    def _published(self, machine: Vm, wanted: EditVm) -> tuple[object, ...]:
        assert wanted.publish is not None
        ports = tuple(port.stored() for port in wanted.publish)
        return tuple(
            nic.model_copy(update={"publish": ports if index == 0 else nic.publish})
            for index, nic in enumerate(machine.nics)
        )

    # --- Power -----------------------------------------------------------------------------------

    async def start(self, wanted: OfVm, caller: str) -> Task:
        machine = self._inventory.machine(wanted.vm)
        if machine.id in self._power.guests:
            raise VmConflictError(f"{machine.name} runs already")
        deadline = scaled_seconds(START_DEADLINE, machine.memory_bytes)
        return await self._submit("vm.start", machine, caller, deadline)

    async def stop(self, wanted: StopVm, caller: str) -> Task:
        machine = self._inventory.machine(wanted.vm)
        return await self._submit(
            "vm.stop", machine, caller, None, force=wanted.force, within=wanted.timeout
        )

    async def restart(self, wanted: RestartVm, caller: str) -> Task:
        machine = self._inventory.machine(wanted.vm)
        return await self._submit("vm.restart", machine, caller, None, force=wanted.force)

    async def pause(self, wanted: OfVm) -> JsonObject:
        machine, guest = self._running(wanted.vm)
        await guest.pause()
        return await self.view(machine.id)

    async def resume(self, wanted: OfVm) -> JsonObject:
        machine, guest = self._running(wanted.vm)
        check_here(machine)
        await guest.resume()
        return await self.view(machine.id)

    async def _submit(
        self, kind: str, machine: Vm, caller: str, deadline: float | None, **arguments: object
    ) -> Task:
        return await self._tasks.submit(
            kind,
            machine.name,
            {"id": machine.id, **arguments},
            caller=caller,
            holds=[machine.id],
            deadline=deadline,
            # A node that went down meanwhile does it when it is back.
            resumes=True,
        )

    async def _start(self, running: TaskContext) -> None:
        machine = self._inventory.machine(running.task.arguments["id"])
        if machine.id not in self._power.guests:
            self._power.restarts.pop(machine.id, None)
            self._power.last_exit.pop(machine.id, None)
            await self._power.start(machine)
        await self._ended(running, machine, "running")

    async def _stop(self, running: TaskContext) -> None:
        arguments = running.task.arguments
        machine = self._inventory.machine(arguments["id"])
        running.progress("waiting for the guest" if not arguments["force"] else "")
        await self._power.stop(machine, force=arguments["force"], within=arguments["within"])
        await self._ended(running, machine, "stopped")

    async def _restart(self, running: TaskContext) -> None:
        machine = self._inventory.machine(running.task.arguments["id"])
        force = running.task.arguments["force"]
        running.progress("waiting for the guest" if not force else "")
        await self._power.stop(machine, force=force, within=60.0)
        await self._power.start(machine)
        await self._ended(running, machine, "running")

    async def _ended(self, running: TaskContext, machine: Vm, wanted: str) -> None:
        changed = self._inventory.machine(machine.id).model_copy(update={"wanted": wanted})
        if changed.on_node_loss == "restart":
            await self.shared(await self._inventory.save(changed))
        await running.commit(
            self._inventory.to_record(changed), result={"id": changed.id, "name": changed.name}
        )
        self._inventory.cache(changed)

    # --- Reaching the guest ----------------------------------------------------------------------

    async def execute(self, wanted: Execute) -> JsonObject:
        """Run a program in the guest."""
        machine, guest = self._running(wanted.vm)
        if guest.state == "paused":
            raise VmConflictError(
                f"{machine.name} is paused", remedy=f"novacron vm resume {machine.name}"
            )
        given, in_text = wanted.input, wanted.encoding == "text"
        try:
            data = given.encode() if in_text and given is not None else b64decode(given or "")
        except ValueError as exc:
            raise VmInvalidError(
                f"cannot pass the input on to {machine.name}",
                why="it is no base64",
                remedy="encode it, or give it as text",
            ) from exc
        ended = await guest.agent.run(
            wanted.command, None if given is None else data, wanted.timeout
        )
        outputs = {"stdout": ended.stdout, "stderr": ended.stderr}
        return {
            "exit_code": ended.exit_code,
            "truncated": ended.truncated,
            **{
                name: said.decode(errors="replace") if in_text else b64encode(said).decode()
                for name, said in outputs.items()
            },
        }

    async def log(self, wanted: ReadLog) -> JsonObject:
        """The end of what the serial console showed."""
        machine = self._inventory.machine(wanted.vm)
        path = self._hypervisor.directory(machine.id) / CONSOLE_LOG
        return {"text": await trio.to_thread.run_sync(_tail, path, wanted.bytes)}

    async def console(self, reference: str) -> trio.SocketStream:
        """The serial console. QEMU has one client there at a time."""
        _, guest = self._running(reference)
        return await connect(guest.directory / CONSOLE)

    async def screen(self, reference: str) -> trio.SocketStream:
        """The screen, in VNC's protocol."""
        machine, guest = self._running(reference)
        if machine.display != "vnc":
            raise VmConflictError(
                f"{machine.name} has no screen",
                remedy=f"novacron vm edit {machine.name} --display vnc, then restart it",
            )
        return await connect(guest.directory / SCREEN)

    async def port(self, reference: str, port: int) -> trio.SocketStream:
        """A TCP port of the guest."""
        _, guest = self._running(reference)
        return await guest.port(port)

    def _running(self, reference: str) -> tuple[Vm, Guest]:
        machine = self._inventory.machine(reference)
        guest = self._power.guests.get(machine.id)
        if guest is None:
            raise VmConflictError(
                f"{machine.name} does not run", remedy=f"novacron vm start {machine.name}"
            )
        return machine, guest

    def _check_idle(self, machine: Vm) -> None:
        if busy := self._tasks.busy(machine.id):
            raise VmConflictError(
                f"cannot change {machine.name} now",
                why=f"a task works on it ({busy})",
                remedy="wait for it, or cancel it: novacron task list",
            )


def _tail(path: Path, count: int) -> str:
    try:
        with path.open("rb") as file:
            size = file.seek(0, 2)
            file.seek(max(0, size - count))
            return file.read(count).decode(errors="replace")
    except FileNotFoundError:
        return ""
    except OSError as exc:
        raise VmUnavailableError("cannot read the console's log", why=exc.strerror or "") from exc


async def _at_once(machine: Vm) -> None:
    """Where no other node takes any."""
