"""Adding, changing and removing a VM's NICs, also while it runs."""

from __future__ import annotations

import contextlib
import re
from collections.abc import Awaitable, Callable, Iterable
from functools import partial
from typing import TYPE_CHECKING, Annotated, Any

import trio

from novacron.component import JsonObject
from novacron.errors import NovaCronError
from novacron.files.stored import OMITTED_IF_EMPTY
from novacron.orchestration.frame.requests import NewNic
from novacron.orchestration.host import Host, device_limits
from novacron.orchestration.host.admission import Purpose
from novacron.orchestration.host.claim_rules import Use
from novacron.orchestration.host.promises import Change
from novacron.orchestration.networks.addresses import check_trunk, static_addressing
from novacron.orchestration.networks.ledger import has_default_route
from novacron.orchestration.networks.port_settings import PortSettings
from novacron.orchestration.networks.reservations import NicReservations
from novacron.orchestration.networks.topology import NetworkTopology
from novacron.orchestration.vms.io_defaults import with_new_ring
from novacron.orchestration.vms.overlays import Overlays
from novacron.orchestration.vms.views import nic_view
from novacron.parsing.project_names import full_name, project_of
from novacron.tasks.queue import Task, TaskContext
from novacron.tasks.record import TaskArguments, UndoStep
from novacron.tasks.traits import Holding, Resource, Traits
from novacron.units import VmId
from novacron.vm.cloud_init.network_config import network_config
from novacron.vm.cloud_init.seed import overwrite_open_seed
from novacron.vm.devices.boot_order import boot_name
from novacron.vm.devices.nic import check_hot_pluggable
from novacron.vm.errors import VmConflictError, VmInvalidError, VmNotFoundError
from novacron.vm.live import nic_hot_plug
from novacron.vm.networks.drivers import driver_of
from novacron.vm.networks.trunks import parse_trunk
from novacron.vm.qemu import loopback_guard
from novacron.vm.qemu.guest import Guest
from novacron.vm.spec import Nic, Vm
from novacron.vm.versions import SPEED_SPEC_VERSION

if TYPE_CHECKING:
    from novacron import responses
    from novacron.orchestration.networks.requests import AddNic, EditNic, OfNic


class AddNicTask(TaskArguments):
    KIND = "vm.nic.add"
    TRAITS = Traits(
        title="Adding a NIC to {}",
        report="plain",
        resource=Resource("vm", id_at="id", makes="nic"),
        visible_to="project",
        takes_slot=True,
        delays_balancing="",
        cancelled_without=(),
        reads=None,
        holds=Holding(
            effect="none",
            pools="all",
            needs_whole_disks=False,
            displaces_view=False,
            failover="suspended",
            is_brief=False,
            despite_rollback=False,
        ),
    )
    id: VmId
    nic: JsonObject
    """The fields of a NewNic."""
    managed_by: Annotated[str | None, OMITTED_IF_EMPTY] = None
    by_member: Annotated[bool, OMITTED_IF_EMPTY] = False


class RemoveNicTask(TaskArguments):
    KIND = "vm.nic.remove"
    TRAITS = Traits(
        title="Removing a NIC from {}",
        report="plain",
        resource=Resource("vm", id_at="id", makes=None),
        visible_to="project",
        takes_slot=True,
        delays_balancing="",
        cancelled_without=(),
        reads=None,
        holds=Holding(
            effect="none",
            pools="all",
            needs_whole_disks=False,
            displaces_view=False,
            failover="suspended",
            is_brief=False,
            despite_rollback=False,
        ),
    )
    id: VmId
    nic: Nic


class UndoAddNic(UndoStep):
    KIND = "remove_nic"
    id: VmId
    nic: Nic


class UndoUnplugNic(UndoStep):
    KIND = "plug_nic"
    id: VmId
    nic: str


class Nics:
    """The operations on the NICs of this node's VMs. *view* returns a VM's details."""

    def __init__(
        self,
        host: Host,
        overlays: Overlays,
        topology: NetworkTopology,
        reservations: NicReservations,
        settings: PortSettings,
        view: Callable[[VmId], Awaitable[responses.Vm]],
    ) -> None:
        self._inventory = host.inventory
        self._pools = host.pools
        self._hypervisor = host.hypervisor
        self._admission = host.admission
        self._tasks = host.tasks
        self._claims = host.power.claims
        self._power = host.power
        self._overlays = overlays
        self._topology = topology
        self._reservations = reservations
        self._settings = settings
        self._view = view
        host.tasks.register(AddNicTask, self._run_add_task)
        host.tasks.register(RemoveNicTask, self._run_remove_task)
        host.tasks.register_undo(UndoAddNic, self._undo_add)
        host.tasks.register_undo(UndoUnplugNic, self._replug)

    async def add(self, request: AddNic, caller: str, *, by_member: bool = False) -> Task:
        """Queue a task that adds a NIC, hot-plugged if the VM runs. Raises VmError."""
        vm = self._inventory.get(request.vm)
        arguments = _add_arguments(vm, request, by_member)
        await self._check_new_nic(vm, request, arguments)
        return await self._enqueue(arguments, vm, caller)

    def plan_add(self, request: AddNic, *, by_member: bool) -> Change:
        """A new NIC ends nothing, and only the cluster state can tell whether it is valid."""
        vm = self._inventory.get(request.vm)

        async def with_nic() -> Change:
            after = await self._check_new_nic(vm, request, _add_arguments(vm, request, by_member))
            await self._reservations.check_free(
                after, [request.network.lower()] if request.mac else ()
            )
            return Change(edited=[after])

        return Change(refine=with_nic)

    async def _check_new_nic(self, vm: Vm, request: NewNic, arguments: AddNicTask) -> Vm:
        draft = _under_limits(await self._reservations.draft_nic(vm, request), vm, arguments)
        if self._power.state(vm.id).has_qemu:
            check_hot_pluggable(draft, vm, f"cannot add a NIC to {vm.name}")
        after = _with_new_nic(vm, await self._with_ring(draft, vm), arguments.managed_by)
        await self._admission.admit(after, Purpose.EDIT, before=vm)
        return after

    async def _with_ring(self, nic: Nic, vm: Vm) -> Nic:
        is_supported = await self._admission.releases.all_support(SPEED_SPEC_VERSION)
        return with_new_ring(nic, vm, is_supported=bool(is_supported))

    async def _run_add_task(self, context: TaskContext, arguments: AddNicTask) -> None:
        guest = await self._overlays.reconciled_guest(arguments.id)
        before = self._inventory.get(arguments.id)
        request = NewNic.model_validate(arguments.nic)
        await self._check_new_nic(before, request, arguments)
        # Until the undo step is stored, the reservation is released by expiring.
        nic = _under_limits(await self._reservations.new_nic(before, request), before, arguments)
        nic = await self._with_ring(nic, before)
        await context.record_undo(UndoAddNic(id=before.id, nic=nic))
        # Saved first, because the host has ports only for the NICs of saved VMs.
        vm = await self._inventory.modify(
            before.id, lambda now: _with_new_nic(now, nic, arguments.managed_by)
        )
        if nic.network:
            await self._settings.apply()
        await self._settings.share(vm)
        await trio.lowlevel.checkpoint()
        # Too late to cancel: once the guest has the NIC, it may refuse to release it.
        with trio.CancelScope(shield=True):
            if guest is not None:
                await nic_hot_plug.plug(self._hypervisor, guest, vm, nic)
                await overwrite_open_seed(self._pools.get(vm.pool), vm)
            warning = _cloud_init_warning(before, running=guest is not None)
            if guest is not None and nic.kind == "user":
                # The guard is loaded when QEMU starts, unless an earlier NIC had opted out.
                why = loopback_guard.why_open(vm, guest.directory)
                warning = f"the guest can reach the host's loopback: {why}" if why else warning
            if nic.kind == "user" and vm.firewall is not None:
                unfiltered = "the VM's firewall does not filter the user network"
                warning = "; ".join(filter(None, (unfiltered, warning)))
            await context.commit(result=_result(vm, nic, warning))

    async def _undo_add(self, undo: UndoAddNic) -> None:
        vm = self._inventory.vms.get(undo.id)
        if vm is not None and any(nic.id == undo.nic.id for nic in vm.nics):
            if (guest := await self._overlays.reconciled_guest(vm.id)) is not None:
                await nic_hot_plug.unplug(self._hypervisor, guest, vm, undo.nic)
            await self._forget(vm, undo.nic)
        else:
            await self._reservations.release(undo.nic)

    async def remove(self, request: OfNic, caller: str) -> Task:
        """Queue a task that removes a NIC and releases its addresses. Raises VmError."""
        vm = self._inventory.get(request.vm)
        nic = find_nic(vm, request.nic)
        _check_no_published_ports(vm, nic)
        return await self._enqueue(RemoveNicTask(id=vm.id, nic=nic), vm, caller)

    def plan_remove(self, request: OfNic) -> Change:
        vm = self._inventory.get(request.vm)
        nic = find_nic(vm, request.nic)

        async def check() -> None:
            _check_removable(vm, nic, self._power.state(vm.id).running_guest)

        return Change(edited=[self._without_nic(vm, nic)], check=check)

    async def _run_remove_task(self, context: TaskContext, arguments: RemoveNicTask) -> None:
        guest = await self._overlays.reconciled_guest(arguments.id)
        vm = self._inventory.get(arguments.id)
        # It is gone if the task was interrupted just before its end.
        nic = next((one for one in vm.nics if one.id == arguments.nic.id), None)
        if nic is not None:
            _check_removable(vm, nic, guest)
        if nic is not None and guest is not None:
            await context.record_undo(UndoUnplugNic(id=vm.id, nic=nic.id))
            context.progress("waiting for the guest to release the NIC")
            await nic_hot_plug.unplug(self._hypervisor, guest, vm, nic)
        with trio.CancelScope(shield=True):
            warning = await self._forget(vm, arguments.nic)
            await context.commit(result=_result(vm, arguments.nic, warning))

    async def _forget(self, vm: Vm, nic: Nic) -> str:
        """Remove an unplugged NIC from the spec; return a warning, or an empty string."""
        vm = await self._inventory.modify(vm.id, lambda now: self._without_nic(now, nic))
        await overwrite_open_seed(self._pools.get(vm.pool), vm)
        warning = ""
        try:
            # First, so that no fail-over brings the NIC back with addresses that were released.
            await self._settings.share(vm)
        except NovaCronError as exc:
            warning = str(exc)
        await self._reservations.release(nic)
        if nic.network:
            # A filter without its tap does no harm, and goes with the next change.
            with contextlib.suppress(NovaCronError):
                await self._settings.apply()
        return warning

    def _without_nic(self, vm: Vm, removed: Nic) -> Vm:
        """Return *vm* without a NIC. A later NIC with a static address may inherit its route."""
        networks = self._topology.networks
        nics: list[Nic] = []
        for nic in vm.nics:
            if nic.id == removed.id:
                continue
            changes = {}
            if nic.static is not None and (network := networks.get(nic.network or "")):
                routes = not has_default_route(nics, networks)
                changes["static"] = static_addressing(nic, network, default_route=routes)
            nics.append(nic.model_copy(update=changes))
        return _with_nics(vm, nics)

    async def _replug(self, undo: UndoUnplugNic) -> None:
        vm = self._inventory.vms.get(undo.id)
        nic = next((one for one in vm.nics if one.id == undo.nic), None) if vm else None
        if vm is None or nic is None:
            return
        if (guest := await self._overlays.reconciled_guest(vm.id)) is not None:
            await nic_hot_plug.plug(self._hypervisor, guest, vm, nic)

    async def edit(self, request: EditNic, *, by_member: bool = False) -> responses.Vm:
        """Change a NIC's filter at once, and return the VM's details. Raises VmError."""
        await self._admit_edit(request, by_member)
        if request.ips is None and request.mac is None:
            change = partial(self._with_settings, request, by_member)
            return await self._view((await self._settings.change(request.vm, change)).id)
        before, old = await self._find_readdressable(request)
        async with self._reservations.readdressing(before, old, request.ips, request.mac) as new:
            change = partial(self._with_addresses, request, by_member, old, new)
            await self._settings.change(before.id, change)
        return await self._view(before.id)

    def plan_edit(self, request: EditNic, *, by_member: bool) -> Change:
        """It ends nothing, and only the cluster state can tell whether a trunk or address is valid."""

        async def with_changed_nic() -> Change:
            await self._admit_edit(request, by_member)
            change = partial(self._with_settings, request, by_member)
            if request.ips is not None or request.mac is not None:
                before, old = await self._find_readdressable(request)
                new = await self._reservations.draft_addresses(
                    before, old, request.ips, request.mac
                )
                change = partial(self._with_addresses, request, by_member, old, new)
                await self._reservations.check_free(change(before), [new.network or new.kind])
            await self._settings.check(request.vm, change)
            return self._settings.plan(request.vm, change)

        return Change(refine=with_changed_nic)

    async def _admit_edit(self, request: EditNic, by_member: bool) -> None:
        if request.trunk is not None and (
            name := find_nic(self._inventory.get(request.vm), request.nic).network
        ):
            with contextlib.suppress(VmNotFoundError):  # The trunk can still be removed.
                await self._reservations.find_network(name, latest=bool(request.trunk))
        if request.anti_spoofing is False:
            edited = self._with_settings(request, by_member, self._inventory.get(request.vm))
            await self._admission.projects.check(edited, f"cannot change {edited.name}")

    def _with_settings(self, request: EditNic, by_member: bool, vm: Vm) -> Vm:
        nic, (changes, limits) = find_nic(vm, request.nic), _changed_settings(request)
        what = f"cannot change the NIC {nic.mac} of {vm.name}"
        if not driver_of(nic).managed:
            raise VmInvalidError(
                what,
                why="only a NIC in a guest network has anti-spoofing, a rate limit and a trunk",
                remedy=f"add one: novacron vm nic add {vm.name} --network NAME",
            )
        changed = device_limits.with_limits(nic, limits, what, by_member=by_member)
        changed = changed.model_copy(update=changes)
        vm = vm if by_member else device_limits.forgetting_removed(vm, limits)
        if changed.trunk:
            check_trunk(changed, self._topology.find(nic.network or ""), what, nic.trunk)
        return _with_nics(vm, (changed if one is nic else one for one in vm.nics))

    def _with_addresses(self, request: EditNic, by_member: bool, old: Nic, new: Nic, vm: Vm) -> Vm:
        self._check_readdressable(vm, old)
        changes, limits = _changed_settings(request)
        vm = self._with_settings(request, by_member, vm) if changes or limits else vm
        changed = device_limits.with_limits_of(find_nic(vm, old.mac), new).model_copy(
            update=changes
        )
        return _with_nics(vm, (changed if one.id == old.id else one for one in vm.nics))

    async def _find_readdressable(self, request: EditNic) -> tuple[Vm, Nic]:
        await self._claims.wait_turn(Use.EDIT, self._inventory.get(request.vm).id)
        vm = self._inventory.get(request.vm)
        nic = find_nic(vm, request.nic)
        self._check_readdressable(vm, nic)
        return vm, nic

    def _check_readdressable(self, vm: Vm, nic: Nic) -> None:
        what = f"cannot change the addresses of the NIC {nic.mac} of {vm.name}"
        if nic.kind == "bridge":
            raise VmInvalidError(
                what,
                why=f"it is on the bridge {nic.bridge}, not in a guest network",
                remedy="create a lan on that bridge, and add a NIC in it",
            )
        if self._power.state(vm.id).has_qemu:
            raise VmConflictError(
                what,
                why="the VM is running, and its guest would keep using the old ones",
                remedy=f"novacron vm stop {vm.name}",
            )
        if nic not in vm.nics or self._tasks.busy(vm.id):
            raise VmConflictError(what, why="the VM is being changed", remedy="try again")

    async def _enqueue(self, arguments: TaskArguments, vm: Vm, caller: str) -> Task:
        return await self._tasks.enqueue(
            arguments, vm.name, caller=caller, holds=[vm.id], resumes=True
        )


def find_nic(vm: Vm, reference: str) -> Nic:
    """Return the NIC with this MAC, network or name. Raises VmNotFoundError, VmInvalidError."""
    text = reference.strip().lower()
    digits = re.sub(r"[:.-]", "", text)
    found = [nic for nic in vm.nics if nic.mac.lower().replace(":", "") == digits]
    # The API cannot add the project to a text that may be a MAC address.
    for name in (full_name(project_of(vm.name), text), text):
        found = found or [nic for nic in vm.nics if driver_of(nic).network_name.lower() == name]
    # Last: a network may be called net0 too, and earlier releases mean that.
    found = found or [nic for nic in vm.nics if boot_name(nic) == text]
    if len(found) == 1:
        return found[0]
    listed = ", ".join(
        f"{boot_name(nic)} on {driver_of(nic).network_name} ({nic.mac})" for nic in found or vm.nics
    )
    if found:
        raise VmInvalidError(
            f"{reference} is ambiguous",
            why=f"{vm.name} has {len(found)} such NICs: {listed}",
            remedy="give the NIC's name or MAC address",
        )
    raise VmNotFoundError(
        f"{vm.name} has no NIC {reference}",
        why=f"its NICs are {listed}" if listed else "it has no NICs",
        remedy="give a NIC's name, network or MAC address" if listed else "",
        missing="nic",
    )


def _with_nics(vm: Vm, nics: Iterable[Nic]) -> Vm:
    return vm.model_copy(update={"nics": tuple(nics)})


def _with_new_nic(vm: Vm, nic: Nic, managed_by: str | None) -> Vm:
    return _with_nics(vm, (*vm.nics, nic)).with_manager(managed_by, nic.id)


def _under_limits(nic: Nic, vm: Vm, arguments: AddNicTask) -> Nic:
    if not arguments.by_member:
        return nic
    return device_limits.added_by_member(nic, vm, f"cannot add a NIC to {vm.name}")


def _result(vm: Vm, nic: Nic, warning: str) -> responses.NicResult:
    result: responses.NicResult = {"id": vm.id, "name": vm.name, "nic": nic_view(nic, vm)}
    return result | {"warning": warning} if warning else result


def _add_arguments(vm: Vm, request: AddNic, by_member: bool) -> AddNicTask:
    fields = request.model_dump(mode="json", include=set(NewNic.model_fields))
    return AddNicTask(id=vm.id, nic=fields, managed_by=request.managed_by, by_member=by_member)


def _changed_settings(request: EditNic) -> tuple[dict[str, Any], dict[str, int]]:
    """Return the fields of the NIC that *request* sets, other than addresses, and its limits."""
    changes = request.model_dump(include={"anti_spoofing"}, exclude_none=True)
    if request.trunk is not None:
        changes["trunk"] = parse_trunk(request.trunk)
    return changes, request.model_dump(include=set(device_limits.NIC_LIMITS), exclude_none=True)


def _check_removable(vm: Vm, nic: Nic, guest: Guest | None) -> None:
    _check_no_published_ports(vm, nic)
    if guest is not None:
        check_hot_pluggable(nic, vm, f"cannot remove the NIC {nic.mac} of {vm.name}")
    if guest is not None and guest.state == "paused":
        # QEMU cannot withdraw the request, which the guest would obey once resumed.
        raise VmConflictError(
            f"cannot remove the NIC {nic.mac} of {vm.name}",
            why="the VM is paused, so its guest cannot release the NIC",
            remedy=f"resume or stop {vm.name} first",
        )


def _check_no_published_ports(vm: Vm, nic: Nic) -> None:
    if nic.publish:
        ports = ", ".join(f"{port.host_port}/{port.protocol}" for port in nic.publish)
        raise VmConflictError(
            f"cannot remove the NIC {nic.mac} of {vm.name}",
            why=f"it has published ports: {ports}",
            remedy=f"withdraw them first: novacron vm edit {vm.name} --publish none",
        )


def _cloud_init_warning(before: Vm, *, running: bool) -> str:
    """Return when the guest will configure a NIC that was added to the VM *before*."""
    if before.kernel or all(disk.kind != "seed" for disk in before.disks):
        return ""
    if before.provisioning().config_drive:
        return "Cloudbase-Init configures NICs only at the first boot; after it, set a static address in Windows"
    if network_config(before) is None:
        # cloud-init decides whether to configure NICs by the user data of the previous boot.
        return (
            f"if {before.name} has booted before, cloud-init may need two restarts to configure the "
            f"NIC (novacron vm restart {before.name}); or configure it in the guest"
        )
    return "cloud-init configures the NIC at the guest's next boot" if running else ""
