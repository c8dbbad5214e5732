"""Importing the VMs of other hypervisors onto this node, with a CPU model that suits all nodes."""

from __future__ import annotations

import contextlib
from collections.abc import Awaitable, Callable, Iterable, Iterator
from functools import partial
from typing import TYPE_CHECKING

import trio
from pydantic import ValidationError

from novacron.files.stored import new_id
from novacron.orchestration.frame.requests import CreateVm, NewNic
from novacron.orchestration.host import Host
from novacron.orchestration.host.admission import Purpose
from novacron.orchestration.host.costs import (
    CostlyTask,
    cost_of_new_vm,
)
from novacron.orchestration.host.guest_networks import Reservations
from novacron.orchestration.host.mixed_releases import note_on_generation_id
from novacron.orchestration.imports.guest_view import with_guest_view
from novacron.orchestration.imports.isolated_nics import with_isolated_nics
from novacron.orchestration.imports.requests import ImportOptions, PlanImport, SendVm
from novacron.orchestration.imports.scheduling import with_scheduling_of
from novacron.orchestration.imports.source_io import Destination, with_source_io
from novacron.orchestration.imports.variables import (
    as_decided,
    final_losses,
    losses_of_files,
    notes_on_decision,
    read_imported,
    read_staged,
    with_unpacked_decision,
)
from novacron.orchestration.networks.addresses import parse_mac
from novacron.orchestration.scheduler.cluster_cpu import note_on_cpu
from novacron.orchestration.scheduler.service import Platform
from novacron.orchestration.storage.archive_imports import Adapt, VmImports
from novacron.orchestration.vms.freezing import with_freeze_defaults
from novacron.parsing.project_names import DEFAULT_PROJECT, in_project
from novacron.parsing.text import format_count, format_size
from novacron.tasks.queue import Task, TaskContext
from novacron.tasks.traits import Holding, Resource, Traits
from novacron.units import MIB
from novacron.vm.archive.installation import UnpackedVm
from novacron.vm.archive.members import disk_member_name
from novacron.vm.devices import state_files
from novacron.vm.devices.boot_order import boot_name
from novacron.vm.devices.drive import serial_of
from novacron.vm.devices.firmware import variables_file
from novacron.vm.devices.nic_names import udev_name
from novacron.vm.devices.pci import BOOT_DISK_SLOT
from novacron.vm.devices.registry import writable_disks
from novacron.vm.errors import VmError, VmInvalidError
from novacron.vm.foreign import staging
from novacron.vm.foreign.descriptor import read_descriptor
from novacron.vm.foreign.disks import create_volumes, verify_files
from novacron.vm.foreign.model import BootDevice, ForeignNic, ForeignVm, import_error
from novacron.vm.foreign.package import find_descriptor
from novacron.vm.foreign.segments import is_part_of_network, segment_name
from novacron.vm.foreign.variables_file import decode
from novacron.vm.networks.drivers import USER_NETWORK
from novacron.vm.networks.isolation import ISOLATED_NETWORK
from novacron.vm.qemu import io_threads
from novacron.vm.qemu.aio_probe import is_native
from novacron.vm.qemu.machine_types import for_chipset
from novacron.vm.spec import Disk, Vm
from novacron.vm.storage.direct_support import why_not_direct
from novacron.vm.storage.images.file_streams import FileSource, announced_bytes
from novacron.vm.storage.volumes import new_name
from novacron.vm.uefi.imported import ImportedVariables
from novacron.vm.versions import GUEST_VIEW_SPEC_VERSION, IDENTITY_SPEC_VERSION, SPEED_SPEC_VERSION

if TYPE_CHECKING:
    from novacron import responses

MAX_NOTES = 100
MAX_NOTE_CHARACTERS = 300


class ImportForeign(CostlyTask):
    KIND = "vm.import.foreign"
    TRAITS = Traits(
        title="Importing {}",
        report="plain",
        resource=Resource("vm", id_at="vm.id", makes="vm"),
        visible_to="project",
        takes_slot=True,
        delays_balancing="",
        cancelled_without=(),
        reads=None,
        holds=Holding(
            effect="create",
            pools="all",
            needs_whole_disks=True,
            displaces_view=True,
            failover="suspended",
            is_brief=False,
            despite_rollback=False,
        ),
    )
    vm: Vm
    staged: staging.StagedFiles
    omitted: tuple[str, ...]

    def cost(self, host: Host) -> str:
        return cost_of_new_vm(host.pools, self.vm)

    @classmethod
    def audit_facts(cls, task: Task) -> dict[str, str]:
        return {"id": task.holds[0]}


class ForeignImports:
    """*platform* returns the CPU and the machine type for a new VM."""

    def __init__(
        self,
        host: Host,
        reservations: Reservations,
        imports: VmImports,
        platform: Callable[[], Awaitable[Platform]],
    ) -> None:
        self._pools = host.pools
        self._hypervisor = host.hypervisor
        self._admission = host.admission
        self._reservations = reservations
        self._imports = imports
        self._tasks = host.tasks
        self.platform = platform
        host.tasks.register(ImportForeign, self._create_vm)

    async def plan(self, request: PlanImport) -> responses.ImportPlan:
        """Describe the VM that an import would create. Raises VmError if it would be refused."""
        if request.descriptor.lstrip().startswith("{"):
            return await self._plan_export(request)
        source = await trio.to_thread.run_sync(read_descriptor, request.descriptor)
        variables = await read_imported(source, decode(request.uefi_variables))
        vm, omitted = await self._build_admitted_vm(source, variables, request)
        plan = describe_plan(vm, source, omitted)
        if source.variables_file:
            plan["uefi_variables_file"] = source.variables_file
        return plan

    async def _plan_export(self, request: PlanImport) -> responses.ImportPlan:
        if request.networks or request.cpus or request.memory_bytes:
            why = "an export keeps its networks, vCPUs and memory"
            raise import_error(why, "change them after the import")
        pool = request.pool if "pool" in request.model_fields_set else None
        vm, omitted = await self._imports.preview(
            request.descriptor, request.name or "", pool, request.project or DEFAULT_PROJECT
        )
        disks: list[responses.ImportedDisk] = [
            {
                "name": disk.name,
                "bus": disk.bus,
                "size_bytes": disk.size_bytes,
                "source": "the export",
                "files": [disk_member_name(disk)],
                "format": "qcow2",
            }
            for disk in writable_disks(vm)
        ]
        return _plan_view(vm, disks, [], omitted, is_windows=vm.os == "windows")

    async def receive(self, request: SendVm, caller: str, content: FileSource) -> Task:
        """Receive a package, and queue the task that makes it a stopped VM. Raises VmError."""
        subject = request.name or in_project(request.project or DEFAULT_PROJECT, "a VM")
        self._admission.check_new(subject)
        pool = self._pools.get(request.pool)
        expected = announced_bytes(content, request.size)
        judge = await self._admission.projects.admit_upload(subject, "VM", expected)
        staged = await staging.receive(self._pools, pool, content, request.size, judge)
        try:
            source = await _read_source(staged)
            variables = await read_staged(staged, source)
            vm, omitted = await self._build_admitted_vm(source, variables, request)
            arguments = ImportForeign(vm=vm, staged=staged, omitted=omitted)
            return await self._tasks.enqueue(arguments, vm.name, caller=caller, holds=[vm.id])
        except BaseException:
            await staged.discard()
            raise

    async def _create_vm(self, task: TaskContext, arguments: ImportForeign) -> None:
        planned, staged, omitted = arguments.vm, arguments.staged, [*arguments.omitted]

        def progress(step: str, done_bytes: int, total_bytes: int) -> None:
            task.progress(step, done_bytes, total_bytes, "bytes")

        async def unpack(adapt: Adapt) -> UnpackedVm:
            converted = await create_volumes(self._pools, planned, staged, disks, progress, omitted)
            if variables is not None:
                await state_files.write(self._pools, variables_file(planned), variables.content)
            await staged.discard()
            vm = await adapt(converted)
            omitted.extend(
                f"MAC address {old.mac}, which is in use: the NIC has {new.mac}"
                for old, new in zip(planned.nics, vm.nics, strict=True)
                if old.mac != new.mac
            )
            return UnpackedVm(vm, ())

        try:
            pool = self._pools.get(planned.pool)
            staged = await staging.unpack(self._pools, pool, staged, progress)
            source = await _read_source(staged)
            disks, variables = source.disks, await read_staged(staged, source)
            planned = with_unpacked_decision(planned, variables)
            omitted[:] = final_losses(omitted, None, variables)
            origin: responses.VmOrigin = {}
            notes = await verify_files(staged, disks, progress)
            if notes := notes + notes_on_decision(source, variables):
                origin["warning"] = "; ".join(notes)
            origin["not_carried_over"] = omitted
            await self._imports.create_vm(task, planned.id, planned.name, pool, unpack, origin)
        finally:
            await staged.discard()

    async def _build_admitted_vm(
        self, source: ForeignVm, variables: ImportedVariables | None, options: ImportOptions
    ) -> tuple[Vm, tuple[str, ...]]:
        source = as_decided(source, variables)
        with refusing_invalid_values():
            vm, omitted = await self.build_vm(source, options, await self.platform())
        await self._admission.admit(vm, Purpose.IMPORT)
        return vm, losses_of_files(omitted, source, variables)

    async def build_vm(
        self,
        source: ForeignVm,
        options: ImportOptions,
        platform: Platform,
        *,
        isolated: bool = False,
    ) -> tuple[Vm, tuple[str, ...]]:
        """Return the VM, which is not admitted yet, and what it lacks of *source*.

        *platform* is from :attr:`platform`, which also asks the nodes for their releases.
        """
        is_supported: bool | None = True
        if source.vmgenid is None:
            is_supported = await self._admission.releases.all_support(IDENTITY_SPEC_VERSION)
            source = source._replace(vmgenid=bool(is_supported))
        vm = _build_vm(source, options, platform).with_new_generation_id()
        omitted = [
            f"the {one.controller} controller of {one.label}: the disk is on "
            + ("SATA" if disk.bus == "sata" else "virtio, as /dev/vdX")
            + ", as /dev/sdX" * (one.controller == "nvme" and not source.windows)
            for disk, one in zip(vm.disks, source.disks, strict=True)
            if disk.bus != one.controller
        ]
        if is_supported is None:
            omitted.append(note_on_generation_id(vm.name))
        vm = await with_scheduling_of(source, vm, self._admission, omitted)
        releases = self._admission.releases
        vm, frozen = await with_freeze_defaults(vm, releases, never=not source.freezes)
        omitted += filter(None, [frozen])
        if not platform.is_sure:
            omitted.append(note_on_cpu(vm.name))
        vm = await self._with_nics(vm, source.nics, options, omitted, isolated=isolated)
        keeps_view = await self._admission.releases.all_support(GUEST_VIEW_SPEC_VERSION)
        vm, lost_names = with_guest_view(vm, source, is_supported=keeps_view)
        omitted += lost_names
        vm = _with_boot_order(vm, source, omitted)
        vm, lost_io = with_source_io(vm, source, await self._destination(options.pool))
        omitted += lost_io
        omitted = [*dict.fromkeys(one[:MAX_NOTE_CHARACTERS] for one in (*omitted, *source.omitted))]
        if len(omitted) > MAX_NOTES:
            omitted[MAX_NOTES:] = [f"{len(omitted) - MAX_NOTES} more"]
        return vm, tuple(omitted)

    async def _destination(self, name: str) -> Destination:
        is_supported = bool(await self._admission.releases.all_support(SPEED_SPEC_VERSION))
        version, why, has_native_aio = io_threads.FIRST_VERSION, "", False
        with contextlib.suppress(VmError):  # Admission reports a missing pool or QEMU.
            pool = self._pools.get(name)
            why = await why_not_direct(self._pools, pool)
            has_native_aio = not why and await is_native(self._pools, pool)
            version = (await self._hypervisor.qemu()).version
        why_no_thread = partial(io_threads.why_none, pools=self._pools, version=version)
        return Destination(is_supported, why, has_native_aio, why_no_thread)

    async def _with_nics(
        self,
        vm: Vm,
        sources: tuple[ForeignNic, ...],
        options: ImportOptions,
        omitted: list[str],
        *,
        isolated: bool,
    ) -> Vm:
        request = await self._reservations.with_default_network(CreateVm(name=vm.name))
        default = [nic.network for nic in request.nics]
        if default and sources and not options.networks and is_part_of_network(sources[0]):
            default = []  # It would join the VMs of other VLANs and port groups there.
            omitted.append(f"the network of {_describe_nic(sources[0])}: give one with --network")
        if not default and await self._admission.projects.allows_user_network(vm.name):
            default = [USER_NETWORK]
        networks = options.networks.split(",") if options.networks else default[: len(sources)]
        omitted += [
            f"{_describe_nic(one)}: no network was given for it" for one in sources[len(networks) :]
        ]
        sources = (*sources, *[ForeignNic("", "e1000e", "", "")] * len(networks))[: len(networks)]
        wanted = []
        for network, source in zip(networks, sources, strict=True):
            mac = None
            with contextlib.suppress(VmInvalidError):
                mac = parse_mac(source.mac, "")
            if source.mac and mac is None:
                omitted.append(f"MAC address {source.mac}, which is invalid or reserved")
            if not source.adapter.startswith(source.model):
                omitted.append(f"the {source.adapter} model of {source.label}: it is an e1000e")
            wanted.append(NewNic(network=network, mac=mac, model=source.model))
        if isolated:
            return with_isolated_nics(vm, wanted)
        return await self._reservations.plan(vm, CreateVm(name=vm.name, nics=tuple(wanted)))


@contextlib.contextmanager
def refusing_invalid_values() -> Iterator[None]:
    """Turn a request or a spec that a descriptor has made invalid into a VmInvalidError."""
    try:
        yield
    except ValidationError as exc:
        error = exc.errors(include_url=False)[0]
        setting = ".".join(map(str, error["loc"])) or "settings"
        raise import_error(
            f"a VM here cannot have its {setting}: {error['msg'][:200]}",
            "change that in the original, or override it with an option such as --name",
        ) from None


async def _read_source(staged: staging.StagedFiles) -> ForeignVm:
    text = await staged.read_text(find_descriptor(staged.names))
    return await trio.to_thread.run_sync(read_descriptor, text)


def describe_plan(vm: Vm, source: ForeignVm, omitted: Iterable[str]) -> responses.ImportPlan:
    disks: list[responses.ImportedDisk] = [
        {
            "name": disk.name,
            "bus": disk.bus,
            "source": one.label,
            "files": [*one.files],
            "size_bytes": one.size_bytes,
            "format": one.format,
            "serial": serial_of(disk),
        }
        for disk, one in zip(vm.disks, source.disks, strict=True)
    ]
    origins = [_describe_nic(one) for one in source.nics]
    plan = _plan_view(vm, disks, origins, omitted, is_windows=source.windows)
    former_names = [one.guest_name for one in source.nics] + [""] * len(vm.nics)
    for shown, nic, former_name in zip(plan["nics"], vm.nics, former_names, strict=False):
        if not source.windows:
            shown["guest_name"], shown["former_guest_name"] = udev_name(vm, nic), former_name
    return plan


def _plan_view(
    vm: Vm,
    disks: list[responses.ImportedDisk],
    nic_sources: list[str],
    omitted: Iterable[str],
    *,
    is_windows: bool,
) -> responses.ImportPlan:
    is_local = vm.clock == "local" or (vm.clock == "auto" and is_windows)
    return {
        "cpus": vm.cpus,
        "memory_bytes": vm.memory_bytes,
        "firmware": vm.firmware,
        "chipset": vm.chipset,
        "os": vm.os,
        "secure_boot": vm.secure_boot,
        "tpm": vm.tpm,
        "name": vm.name,
        "clock": "local" if is_local else "utc",
        "boot_order": [*vm.boot_order] or [disk["name"] for disk in disks[:1]],
        "disks": disks,
        "nics": [
            {
                "network": ISOLATED_NETWORK if nic.isolated else nic.network or nic.kind,
                "model": nic.model,
                "mac": nic.mac,
                "source": source,
            }
            for nic, source in zip(vm.nics, nic_sources + [""] * len(vm.nics), strict=False)
        ],
        "not_carried_over": [*omitted],
    }


def _describe_nic(nic: ForeignNic) -> str:
    return f"{nic.label} ({(segment_name(nic) or nic.adapter)[:160]})"


def _with_boot_order(vm: Vm, source: ForeignVm, omitted: list[str]) -> Vm:
    names: dict[BootDevice, str] = dict(zip(source.disks, map(boot_name, vm.disks), strict=True))
    names.update(zip(source.nics, map(boot_name, vm.nics), strict=False))
    order = tuple(names[one] for one in source.boot_order if one in names)
    omitted += [
        f"the network boot from {one.label}"
        for one in source.boot_order
        if isinstance(one, ForeignNic) and one not in names
    ]
    # A VM boots from its root disk without an order, which older nodes do not know.
    return vm.model_copy(update={"boot_order": order if len(order) > 1 else ()})


def _build_vm(source: ForeignVm, options: ImportOptions, platform: Platform) -> Vm:
    """Return the VM without NICs. It has no cloud-init seed, which would provision the guest anew."""
    if not (options.name or source.name):
        raise import_error("the descriptor has no usable name", "give one with --name")
    name = options.name or in_project(options.project or DEFAULT_PROJECT, source.name)
    cpus, memory_bytes = options.cpus or source.cpus, options.memory_bytes or source.memory_bytes
    try:
        ImportOptions(cpus=cpus, memory_bytes=memory_bytes)
    except ValueError:
        why = f"a VM cannot have {format_count(cpus, 'vCPU')} and {format_size(memory_bytes)} of memory"
        raise import_error(why, "override them with --cpus and --memory") from None
    id, disks = new_id(), []
    for number, one in enumerate(source.disks):
        disk_name = f"disk{number}" if number else "root"
        disks.append(
            Disk(
                name=disk_name,
                pool=options.pool,
                file=new_name(id, disk_name),
                size_bytes=max(MIB, one.size_bytes + -one.size_bytes % MIB),
                slot=BOOT_DISK_SLOT + number,
                bus=one.bus(windows=source.windows),
            )
        )
    vm = Vm(
        id=id,
        name=name,
        pool=options.pool,
        cpus=cpus,
        **platform.cpu._asdict(),
        memory_bytes=memory_bytes - memory_bytes % MIB,
        chipset="q35" if source.q35 or source.secure_boot else "i440fx",
        firmware="uefi" if source.uefi else "bios",
        secure_boot=source.secure_boot,
        tpm=source.tpm,
        os="windows" if source.windows else "linux",
        clock=source.clock,
        vmgenid=bool(source.vmgenid),
        uuid=source.uuid,
        display="vnc",
        disks=tuple(disks),
    )
    return vm.model_copy(update={"machine_type": for_chipset(platform.machine_type, vm.chipset)})
