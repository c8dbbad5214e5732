"""Rebuilding a VM: a new root disk from an image, with new cloud-init data."""

from __future__ import annotations

import contextlib
import secrets
from collections.abc import Mapping
from functools import partial
from typing import Annotated

from novacron.files.stored import OMITTED_IF_EMPTY, new_id
from novacron.orchestration.frame.requests import CreateVm
from novacron.orchestration.host import Host
from novacron.orchestration.host.costs import CostlyTask, cost_of_disks
from novacron.orchestration.host.promises import Change
from novacron.orchestration.host.unfinished_disks import check_may_run
from novacron.orchestration.storage.images.fetcher import IMAGE_FIELDS, ImageFetcher
from novacron.orchestration.storage.images.requests import RebuildVm
from novacron.orchestration.storage.root_swaps import RootSwaps, System, root_of, with_system
from novacron.orchestration.vms.image_hardware import (
    check_rebuild_boots,
    notes_on_hardware,
    variables_from,
)
from novacron.orchestration.vms.overlays import Overlays
from novacron.orchestration.vms.protection import check_unprotected
from novacron.orchestration.vms.windows_setup import (
    check_seed_serves,
    check_takes_password,
    notes_on_windows,
    user_data_for,
)
from novacron.parsing.project_names import project_of
from novacron.tasks.queue import Task, TaskContext
from novacron.tasks.traits import Holding, Resource, Traits
from novacron.units import VmId
from novacron.vm.cloud_init.conflicts import notes_on_user_data
from novacron.vm.cloud_init.seed import read_ssh_key
from novacron.vm.devices.registry import cdrom_drives
from novacron.vm.errors import VmConflictError, VmError, VmInvalidError, VmNotFoundError
from novacron.vm.spec import Disk, Image, Provisioning, SeedPassword, Vm
from novacron.vm.storage import allocation, volumes
from novacron.vm.storage.drivers import driver_for
from novacron.vm.storage.images.names import is_catalog_name, stored_name
from novacron.vm.versions import REBUILD_SPEC_VERSION, WINDOWS_SPEC_VERSION

_FIELDS = ("image", "kernel", "initrd")
Images = Mapping[str, Image]
"""By the field of the request that names it."""


class RebuildTask(CostlyTask):
    KIND = "vm.rebuild"
    TRAITS = Traits(
        title="Rebuilding {} from an image",
        report="plain",
        resource=Resource("vm", id_at="id", makes=None),
        visible_to="project",
        # It may wait for the task that receives its image.
        takes_slot=False,
        delays_balancing="",
        cancelled_without=(),
        reads=None,
        holds=Holding(
            effect="none",
            pools="all",
            needs_whole_disks=True,
            displaces_view=True,
            failover="suspended",
            is_brief=False,
            despite_rollback=False,
        ),
    )
    id: VmId
    request: RebuildVm
    password: Annotated[SeedPassword | None, OMITTED_IF_EMPTY] = None
    """In place of the request's."""

    def cost(self, host: Host) -> str:
        root = (vm := host.inventory.vms.get(self.id)) and vm.root_disk()
        text = "the former root disk keeps {} until it is purged from the trash"
        return cost_of_disks(host.pools, [root] if root else [], text)


class Rebuilds:
    def __init__(
        self, host: Host, overlays: Overlays, swaps: RootSwaps, fetcher: ImageFetcher
    ) -> None:
        self._inventory = host.inventory
        self._pools = host.pools
        self._power = host.power
        self._projects = host.admission.projects
        self._releases = host.admission.releases
        self._tasks = host.tasks
        self._overlays = overlays
        self._swaps = swaps
        self._fetcher = fetcher
        host.tasks.register(RebuildTask, self._run_rebuild_task)

    async def rebuild(self, request: RebuildVm, caller: str) -> Task:
        """Queue a task that rebuilds a VM. Raises VmError for all that can be known by now."""
        vm = self._inventory.get(request.vm)
        await self._preview(vm, request)
        password = await self._power.passwords.seal(request.password)
        stored = request.model_copy(update={"password": None})
        arguments = RebuildTask(id=vm.id, request=stored, password=password)
        return await self._tasks.enqueue(arguments, vm.name, caller=caller, holds=[vm.id])

    def plan(self, request: RebuildVm) -> Change:
        """Only a dry run looks for images that this node lacks."""
        vm, images = self._inventory.get(request.vm), {}
        for field in _FIELDS:
            if reference := getattr(request, field):
                with contextlib.suppress(VmError):
                    images[field] = self._inventory.image(reference, (IMAGE_FIELDS[field],))
        change = Change()
        with contextlib.suppress(VmError):  # The dry run raises it.
            change = self._swaps.describe(vm, _new_system(vm, request, images, build=""))
        return change._replace(refine=partial(self._preview, vm, request))

    async def _preview(self, vm: Vm, request: RebuildVm) -> Change:
        """Return the change with the images wherever they are. Raises what the task would."""
        self._check_allowed(vm, request)
        named = await self._name_images(vm, request)
        images, unknown = {}, []
        for field in _FIELDS:
            if is_catalog_name(reference := getattr(named, field)):
                await self._projects.check_image(stored_name(reference), named.pool, downloads=True)
                unknown.append(f"the size of image {reference} is known only after its download")
            elif reference:
                kind = IMAGE_FIELDS[field]
                images[field] = await self._fetcher.describe_image(reference, kind, named.pool)
        # An image from the catalog is missing among *images*.
        what = f"cannot rebuild {vm.name}"
        check_takes_password(what, request.password, vm.os, has_image=bool(named.image))
        check_rebuild_boots(vm, images.get("image"))
        system = _new_system(vm, request, images, await self._new_build(vm))
        system = await self._for_windows(vm, system, has_password=bool(request.password))
        await self._swaps.check(vm, system, images=[*images.values()])
        await self._require_room(vm, system.root)
        notes = _notes(vm, system, images)
        return self._swaps.describe(vm, system)._replace(notes=notes, unknown=unknown)

    async def _new_build(self, vm: Vm) -> str:
        """Return ``Disk.build``, or nothing if that would bar *vm* from an older node or site.

        Cloud-init then runs all the same, because the new disk remembers no instance.
        """
        is_free = root_of(vm).build or await self._releases.all_support(REBUILD_SPEC_VERSION)
        return secrets.token_hex(4) if is_free else ""

    async def _for_windows(self, vm: Vm, system: System, *, has_password: bool) -> System:
        """Return *system* with a ConfigDrive if it can have one. Raises VmError if it needs one."""
        if vm.os != "windows" or not system.provisioning.has_seed:
            return system
        if vm.provisioning().config_drive or await self._releases.all_support(WINDOWS_SPEC_VERSION):
            provisioning = system.provisioning.model_copy(update={"config_drive": True})
            system = system.model_copy(update={"provisioning": provisioning})
        after = with_system(vm, system)
        check_seed_serves(f"cannot rebuild {vm.name}", after, has_password=has_password)
        return system

    def _check_allowed(self, vm: Vm, request: RebuildVm) -> None:
        check_unprotected(vm, f"rebuild {vm.name}")
        check_may_run(RebuildTask, vm)
        if self._power.state(vm.id).has_qemu and not request.force:
            raise VmConflictError(
                f"{vm.name} is running",
                remedy=f"stop the VM first, or let the rebuild restart it: novacron vm rebuild --force {vm.name}",
            )

    async def _require_room(self, vm: Vm, root: Disk) -> None:
        what = f"the new root disk of {vm.name}"
        await allocation.require_room(self._pools, [root], what)
        await allocation.require_thin_room(self._pools, [root], what)

    async def _name_images(self, vm: Vm, request: RebuildVm) -> CreateVm:
        """Return the images of the rebuild as those of a new VM, which the fetcher can find."""
        named = CreateVm.model_construct(
            name=vm.name,
            pool=root_of(vm).pool,
            image=request.image or await self._present_image(vm),
            kernel=request.kernel,
            initrd=request.initrd,
        )
        return await self._fetcher.resolve_catalog_name(named)

    async def _present_image(self, vm: Vm) -> str | None:
        """Return the image that the root disk was made from; None if it began empty."""
        known, root = self._inventory.images, root_of(vm)
        if root.image in known:
            return root.image
        media = (vm.kernel, *(drive.image for drive in cdrom_drives(vm)))
        if root.image is None and any(
            known[id].name == vm.image for id in media if id and id in known
        ):
            return None
        # A restore from a backup, or a move to another pool, leaves only the image's name.
        why = "the VM was not created from a disk image"
        if vm.image:
            why = f"the VM was created from {vm.image}, and its project has no disk image of that name"
            with contextlib.suppress(VmNotFoundError, VmInvalidError):
                image = await self._fetcher.describe_image(vm.image, "disk", root.pool)
                # An archive may bring any name. Only the API checks what other projects share.
                if project_of(image.name) == project_of(vm.name):
                    return vm.image
        raise VmNotFoundError(
            f"cannot rebuild {vm.name}",
            why=why,
            remedy="name an image with --image; see `novacron image list`",
            missing="image",
        )

    async def _run_rebuild_task(self, context: TaskContext, arguments: RebuildTask) -> None:
        request, vm = arguments.request, self._inventory.get(arguments.id)
        await self._preview(vm, request)
        images = await self._fetch_images(context, await self._name_images(vm, request))
        await self._overlays.reconciled_guest(vm.id)
        build = await self._new_build(vm)
        vm = self._inventory.get(vm.id)
        self._check_allowed(vm, request)
        check_rebuild_boots(vm, images.get("image"))
        system = _new_system(vm, request, images, build)
        system = await self._for_windows(vm, system, has_password=bool(arguments.password))
        if arguments.password is not None:
            system = system.model_copy(update={"password": arguments.password})
        await self._require_room(vm, system.root)
        await self._swaps.run(
            context,
            vm,
            system,
            create_disk=partial(self._create_disk, context, system.root, images.get("image")),
            shutdown_seconds=request.timeout,
            notes=_notes(vm, system, images),
            variables=await variables_from(self._pools, images.get("image"), vm),
        )

    async def _fetch_images(self, context: TaskContext, named: CreateVm) -> Images:
        caller, images = context.task.caller, {}
        if is_catalog_name(named.image):
            named = await self._fetcher.download_published(named, caller, context.progress)
        for field in _FIELDS:
            if reference := getattr(named, field):
                kind = IMAGE_FIELDS[field]
                reference, source = await self._fetcher.locate_image(reference, kind, named.pool)
                if source is not None:
                    await self._fetcher.fetch(source, caller, context.progress)
                images[field] = self._inventory.image(reference, (kind,))
        return images

    async def _create_disk(self, context: TaskContext, root: Disk, image: Image | None) -> None:
        context.progress("creating the root disk")
        driver = driver_for(self._pools, root.pool)
        if image is None:
            await driver.create(root.file, root.size_bytes)
            return

        def report(part: float) -> None:
            context.progress(f"copying {image.name}", round(part * 100), 100, "")

        await driver.create_disk_from_image(root.file, image, root.size_bytes, report)


def _notes(vm: Vm, system: System, images: Images) -> list[str]:
    notes = [*notes_on_user_data(vm.with_provisioning(system.provisioning))]
    notes += notes_on_windows(with_system(vm, system))
    notes += notes_on_hardware(vm, images.get("image"))
    if system.provisioning.has_seed and not system.root.build:
        notes.append(
            "the VM keeps its cloud-init instance id, because a node or paired site may run an older "
            "release; if the image was made from this VM's disk, run `cloud-init clean --reboot` in the guest"
        )
    return notes


def _new_system(vm: Vm, request: RebuildVm, images: Images, build: str) -> System:
    """Return what *request* makes of *vm*. Raises VmError. No I/O."""
    image, kernel, initrd = map(images.get, _FIELDS)
    has_kernel = bool(kernel) if request.kernel is not None else bool(vm.kernel)
    if not has_kernel and (request.initrd or request.append):
        raise VmInvalidError(
            f"cannot rebuild {vm.name}",
            why="an initrd or a kernel command line requires a kernel",
            remedy="specify a kernel with --kernel",
        )
    append = request.append
    if append is None:
        append = vm.append if vm.kernel else ""
    kept_initrd = vm.initrd if has_kernel and request.initrd is None else None
    keys = vm.ssh_keys if request.ssh_keys is None else request.ssh_keys
    user_data = vm.user_data if request.user_data is None else request.user_data
    origin = image or kernel
    return System(
        root=_new_root(vm, request.disk_bytes, image, build),
        kernel=(kernel.id if kernel else vm.kernel) if has_kernel else None,
        initrd=initrd.id if initrd else kept_initrd,
        append=(append or "console=ttyS0") if has_kernel else "",
        provisioning=Provisioning(
            image=origin.name if origin else vm.image,
            ssh_keys=tuple(key for text in keys for key in read_ssh_key(text)),
            user_data=user_data_for(vm.os, user_data),
            has_seed=bool(origin or keys or user_data or vm.provisioning().has_seed),
            config_drive=vm.provisioning().config_drive,
        ),
        # One that the seed still has serves the new first boot too.
        password=vm.password.model_copy(update={"ran_seconds": 0}) if vm.password else None,
    )


def _new_root(vm: Vm, size_bytes: int | None, image: Image | None, build: str) -> Disk:
    old = root_of(vm)
    if size_bytes is None:
        size_bytes = max(old.size_bytes, image.size_bytes if image else 0)
    if image is not None:
        size_bytes = volumes.clone_size(image, size_bytes)
    changes = {
        # A new id, so that no backup, replica or site copy takes it for a change of the old disk.
        "id": new_id(),
        "file": volumes.new_name(vm.id, old.name),
        "format": "qcow2",
        "size_bytes": volumes.round_disk_size(size_bytes, f"rebuild {vm.name}"),
        "image": image.id if image else None,
        "build": build,
    }
    return old.model_copy(update=changes)
