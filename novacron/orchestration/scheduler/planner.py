"""Turns a resolved create request into the plan for this node. It changes nothing."""

from __future__ import annotations

from collections.abc import Sequence

from novacron.orchestration.frame.requests import CreateVm
from novacron.orchestration.host import Host
from novacron.orchestration.host.device_limits import created_by_member
from novacron.orchestration.host.guest_networks import Reservations
from novacron.orchestration.host.hooks import Replaced
from novacron.orchestration.host.mixed_releases import note_on_generation_id
from novacron.orchestration.scheduler.cluster_cpu import note_on_cpu
from novacron.orchestration.scheduler.resolver import RequestResolver, ResolvedRequest
from novacron.orchestration.storage.images.fetcher import ImageFetcher, Source, with_references
from novacron.orchestration.vms.blueprint import build_vm, outline_vm
from novacron.orchestration.vms.cpu_model import checked_cpu_model
from novacron.orchestration.vms.device_models import check_boot_disk, with_checked_boot_order
from novacron.orchestration.vms.freezing import with_freeze_defaults
from novacron.orchestration.vms.io_defaults import with_io_defaults
from novacron.orchestration.vms.provisioner import CreatePlan
from novacron.orchestration.vms.windows_setup import (
    check_seed_serves,
    check_takes_password,
    with_config_drive,
)
from novacron.placement.default_cpu import NewCpu
from novacron.record import Record
from novacron.units import MIB
from novacron.vm.devices.nic import check_queues_apply
from novacron.vm.settings import FREEZE_SETTINGS
from novacron.vm.spec import Image
from novacron.vm.storage.images.names import is_catalog_name, stored_name
from novacron.vm.versions import IDENTITY_SPEC_VERSION, SPEED_SPEC_VERSION, WINDOWS_SPEC_VERSION


class FetchPlan(Record):
    """The images that must reach this node before a VM's record can be built from them."""

    request: CreateVm
    """It names a missing image by its content, or by its name in the catalog."""
    sources: Sequence[Source]
    shared_images: Sequence[Image]
    """As in :class:`CreatePlan`."""


class CreatePlanner:
    """Each method raises VmError for a request that this node cannot carry out."""

    def __init__(
        self,
        host: Host,
        reservations: Reservations,
        resolver: RequestResolver,
        fetcher: ImageFetcher,
    ) -> None:
        self._host = host
        self._admission = host.admission
        self._reservations = reservations
        self._resolver = resolver
        self._fetcher = fetcher

    async def plan(
        self, request: ResolvedRequest, *, by_member: bool, replaced: Replaced | None = None
    ) -> CreatePlan | FetchPlan:
        """Return the complete plan, or what must be fetched before :meth:`complete` can make it."""
        _check_password(request)
        located, id = await self._fetcher.locate(request), replaced.vm.id if replaced else ""
        request = with_references(request, located.references)
        if not located.sources and not is_catalog_name(request.image):
            return await self.complete(
                request, by_member=by_member, id=id, shared_images=located.shared_images
            )
        # No image should travel for a VM that is sure to be refused. Its size counts later.
        self._admission.check_new(request.name, id)
        await self.check_outline(request, 0, replaced)
        return FetchPlan(request, located.sources, located.shared_images)

    async def preview(
        self, request: ResolvedRequest, *, by_member: bool, replaced: Replaced | None, is_here: bool
    ) -> CreatePlan:
        """Plan a VM for a dry run, wherever its images are. Unless it *is_here*, for any node."""
        if is_here:
            plan = await self.plan(request, by_member=by_member, replaced=replaced)
            if isinstance(plan, CreatePlan):
                return plan
        else:
            _check_password(request)
            await self.check_outline(request, 0, replaced)
        # The cluster's record of an image that has yet to be fetched names no pool.
        images = {
            key: image if image.pool else image.model_copy(update={"pool": request.pool})
            for key, image in (await self._fetcher.records(request)).items()
        }
        request = with_references(request, {key: image.id for key, image in images.items()})
        if is_catalog_name(request.image):  # Its size is unknown until it is downloaded.
            size = {"image": None, "disk_bytes": request.disk_bytes or MIB}
            request = request.model_copy(update=size)
        cpu, _ = await self._resolver.cpu.choose(request.cpu_model)
        return await plan_vm(
            self._host,
            self._reservations,
            request,
            await self._resolver.machine_type(),
            cpu=cpu,
            by_member=by_member,
            id=replaced.vm.id if replaced else "",
            shared_images=[*images.values()],
            is_here=is_here,
        )

    async def complete(
        self,
        request: ResolvedRequest,
        *,
        by_member: bool,
        id: str = "",
        shared_images: Sequence[Image] = (),
    ) -> CreatePlan:
        """Plan a VM whose images are here, with the hardware that all nodes support."""
        note = ""
        if request.vmgenid is None:
            is_supported = await self._admission.releases.all_support(IDENTITY_SPEC_VERSION)
            request = request.model_copy(update={"vmgenid": bool(is_supported)})
            note = note_on_generation_id(request.name) if is_supported is None else ""
        cpu, is_sure = await self._resolver.cpu.choose(request.cpu_model)
        if not is_sure:
            note = "; ".join(filter(None, (note, note_on_cpu(request.name))))
        plan = await plan_vm(
            self._host,
            self._reservations,
            request,
            await self._resolver.machine_type(),
            cpu=cpu,
            by_member=by_member,
            id=id,
            shared_images=shared_images,
        )
        vm = with_io_defaults(
            plan.vm,
            chooses_cache=request.disk_cache is None,
            is_supported=bool(await self._admission.releases.all_support(SPEED_SPEC_VERSION)),
        )
        chosen = request.model_dump(include={*FREEZE_SETTINGS}, exclude_none=True)
        vm, frozen = await with_freeze_defaults(vm, self._admission.releases, chosen=chosen)
        return plan._replace(vm=vm, note="; ".join(filter(None, (note, frozen))))

    async def check_outline(
        self, request: ResolvedRequest, image_bytes: int, replaced: Replaced | None = None
    ) -> None:
        """Raise what its project would say to a VM whose images may be on other nodes.

        *image_bytes* is the size of the disk in its image.
        """
        projects = self._admission.projects
        if not await projects.applies_to(request.name):
            return
        if request.image and is_catalog_name(request.image):
            await projects.check_image(stored_name(request.image), request.pool, downloads=True)
        vm = await projects.without_implied_nic(outline_vm(request, image_bytes), request)
        vm = vm.model_copy(update={"id": replaced.vm.id}) if replaced else vm
        vm = await self._reservations.plan(vm, request)
        await projects.check(vm, f"cannot create {vm.name}", replaced=replaced)


def _check_password(request: CreateVm) -> None:
    what = f"cannot create {request.name}"
    check_takes_password(what, request.password, request.os, has_image=bool(request.image))


async def plan_vm(
    host: Host,
    reservations: Reservations,
    request: ResolvedRequest,
    machine_type: str,
    *,
    cpu: NewCpu | None = None,
    by_member: bool = False,
    id: str = "",
    shared_images: Sequence[Image] = (),
    is_here: bool = True,
) -> CreatePlan:
    """Build the VM's record with its disks and NICs, and check that they fit together."""
    if cpu is not None:
        request = request.model_copy(update={"cpu_model": cpu.cpu_model})
    if is_here:
        # A cordoned node says so, rather than probe its CPU and find fault with the request.
        host.admission.check_new(request.name, id)
        if request.cpu_model is not None:
            model = await checked_cpu_model(host.hypervisor, request.cpu_model)
            request = request.model_copy(update={"cpu_model": model})
        vm = build_vm(request, host.inventory, machine_type, id, shared_images)
    else:  # The VMs that it starts after are on that other node.
        unordered = request.model_copy(update={"after": ()})
        vm = build_vm(unordered, host.inventory, machine_type, id, shared_images)
        vm = vm.model_copy(update={"after": request.after})
    if cpu is not None:
        vm = vm.model_copy(update={"cpu_flags": cpu.cpu_flags, "paravirtual": cpu.paravirtual})
    if vm.os == "windows" and await host.admission.releases.all_support(WINDOWS_SPEC_VERSION):
        vm = with_config_drive(vm)
    check_seed_serves(f"cannot create {vm.name}", vm, has_password=bool(request.password))
    vm = await host.admission.projects.without_implied_nic(vm, request)
    vm = with_checked_boot_order(await reservations.plan(vm, request))
    if by_member:
        vm = created_by_member(vm)
    vm = vm.with_manager(request.managed_by, vm.id, *(nic.id for nic in vm.nics))
    check_boot_disk(vm)
    check_queues_apply(vm)
    fixed_macs = frozenset(nic.network.lower() for nic in request.nics if nic.mac)
    return CreatePlan(vm, request.start, fixed_macs=fixed_macs, shared_images=shared_images)
