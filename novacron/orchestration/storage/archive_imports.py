"""Importing a VM from an archive. Unpacking needs twice the archive's size in the pool."""

from __future__ import annotations

from collections.abc import AsyncIterable, Awaitable, Callable, Iterable
from contextlib import AbstractAsyncContextManager, AsyncExitStack
from functools import partial
from typing import TYPE_CHECKING, Protocol

from novacron.cluster.state.errors import StateUnavailableError
from novacron.files.stored import new_id
from novacron.orchestration.host import Host
from novacron.orchestration.host.admission import Purpose
from novacron.orchestration.host.costs import (
    CostlyTask,
    cost_of_unread_disks,
)
from novacron.orchestration.host.failover_checks import notes_on_protection
from novacron.orchestration.host.guest_networks import Reservations
from novacron.orchestration.host.hooks import Hooks
from novacron.orchestration.host.lesser_cpu import fitted_here, notes_on_boot
from novacron.orchestration.storage.project_moves import (
    has_peer_vms,
    moved_into,
    named_networks,
    without_foreign_peers,
)
from novacron.orchestration.vms.blueprint import new_mac
from novacron.orchestration.vms.cpu_model import checked_cpu_model
from novacron.orchestration.vms.nic_warnings import as_warning, notes_on_import, notes_on_macs
from novacron.orchestration.vms.secure_boot import notes_on_secure_boot
from novacron.orchestration.vms.views import summary
from novacron.parsing.project_names import (
    DEFAULT_PROJECT,
    full_name,
    in_project,
    project_of,
    with_suffix,
)
from novacron.tasks.queue import Task, TaskContext
from novacron.tasks.record import UndoStep
from novacron.tasks.traits import Holding, Resource, Traits
from novacron.vm.archive import installation, unpacking
from novacron.vm.archive.installation import UnpackedVm
from novacron.vm.archive.unpacking import StoredUpload
from novacron.vm.cloud_init.seed import instance_id
from novacron.vm.devices.registry import with_image
from novacron.vm.errors import (
    VmCapacityError,
    VmConflictError,
    VmError,
    VmInvalidError,
    VmNotFoundError,
    VmUnavailableError,
)
from novacron.vm.pool_layout import PoolChoice
from novacron.vm.qemu.command_line import CPU_MODEL
from novacron.vm.spec import Image, Publish, Vm
from novacron.vm.storage.drivers import driver_for
from novacron.vm.storage.images import store
from novacron.vm.storage.images.file_streams import FileSource, announced_bytes
from novacron.vm.storage.images.incoming import receive
from novacron.vm.storage.pool import LOCAL, Pool
from novacron.vm.versions import IDENTITY_SPEC_VERSION, required_version

if TYPE_CHECKING:
    from novacron import responses

Adapt = Callable[[Vm], Awaitable[Vm]]
Unpack = Callable[[Adapt], Awaitable[UnpackedVm]]


class ImageNames(Protocol):
    def claimed(self, image: Image, *, exact: bool) -> AbstractAsyncContextManager[Image]:
        """Reserve the image's name while it is stored; unless *exact*, number a taken name."""


class Import(CostlyTask):
    KIND = "vm.import"
    TRAITS = Traits(
        title="Importing {}",
        report="plain",
        resource=Resource("vm", id_at="id", makes="vm"),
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
    id: str
    name: str
    """Empty: the short name in the archive."""
    project: str = DEFAULT_PROJECT
    """That of the VM if it has no name."""
    received: StoredUpload
    former_pools: bool = False
    """Whether disks return to their pools, and do not go to the one that has the archive."""

    def cost(self, host: Host) -> str:
        return cost_of_unread_disks(
            host.pools, None if self.former_pools else str(self.received["pool"])
        )

    @classmethod
    def audit_facts(cls, task: Task) -> dict[str, str]:
        # A task of release ca96932b holds nothing.
        return {"id": task.holds[0]} if task.holds else {}


class RemoveImport(UndoStep):
    KIND = "remove_import"
    id: str
    pool: str


class VmImports:
    def __init__(self, host: Host, names: ImageNames, hooks: Hooks) -> None:
        self._reservations = Reservations(hooks)
        self._history = hooks.vm_history
        self._inventory = host.inventory
        self._pools = host.pools
        self._power = host.power
        self._admission = host.admission
        self._hypervisor = host.hypervisor
        self._tasks = host.tasks
        self._names = names
        host.tasks.register(Import, self._create_vm_from_archive)
        host.tasks.register_undo(RemoveImport, self._remove_unpacked_files, safe_later=True)

    async def receive(
        self,
        name: str,
        size: int,
        caller: str,
        content: AsyncIterable[bytes] | FileSource,
        pool: str | None = None,
        project: str = DEFAULT_PROJECT,
    ) -> Task:
        """Receive an archive, and queue a task that creates a stopped VM in *pool* or its former pools.

        The VM gets a new id, and if *name* is empty, the archive's short name in *project*. Raises
        VmError: the name is taken, the node is cordoned, or the pool is unknown, absent or full.
        """
        subject = name or full_name(project, "a VM")
        self._admission.check_new(subject)
        if name:
            await self._admission.names.check(name)
        target = self._pools.get(pool or LOCAL)
        expected = announced_bytes(content, size)
        judge = await self._admission.projects.admit_upload(subject, "VM", expected)
        received = await receive(
            self._pools, target, content, name or "the archive", size=size, progress=judge
        )
        upload = unpacking.upload_to_dict(received)
        arguments = Import(
            id=new_id(), name=name, project=project, received=upload, former_pools=pool is None
        )
        return await self._tasks.enqueue(arguments, subject, caller=caller, holds=[arguments.id])

    async def preview(
        self, spec: str, name: str, pool: str | None, project: str
    ) -> tuple[Vm, list[str]]:
        """Return the VM that an export with this ``machine.json`` would become, and what changes.

        Reserves nothing. Raises VmError if the import would be refused.
        """
        choice = PoolChoice(self._pools.get(pool) if pool else None)
        original, vm = await unpacking.preview(self._pools, spec.encode(), choice, new_id())
        notes: list[str] = []
        vm = await self._move_into(project_of(name) if name else project, vm, notes)
        vm = await self._admit_as(name or vm.name, vm)
        former = {disk.name: disk.pool for disk in original.disks}
        notes += [
            f"pool {former[disk.name]}, which is not usable: {disk.name} goes to {disk.pool}"
            for disk in vm.disks
            if disk.pool != former[disk.name] and not pool
        ]
        taken = self._taken_macs()
        notes += [
            f"MAC address {nic.mac}, which is in use" for nic in vm.nics if nic.mac.lower() in taken
        ]
        return vm, notes

    async def preview_restore(self, saved: Vm, name: str, pool: str | None) -> Vm:
        """Like :meth:`preview`, for the VM that a backup has *saved*."""
        choice = PoolChoice(self._pools.get(pool) if pool else None)
        vm = await unpacking.preview_pools(self._pools, saved, {}, choice, new_id())
        if project_of(name) != project_of(saved.name):
            vm = await self._move_into(project_of(name), vm, [])
        return await self._admit_as(name, vm)

    async def _admit_as(self, name: str, vm: Vm) -> Vm:
        vm = vm.model_copy(update={"name": name})
        self._admission.check_new(name)
        await self._admission.names.check(name)
        await self._admission.admit_stopped(vm)
        return vm

    def _taken_macs(self) -> set[str]:
        nics = (nic for vm in self._inventory.vms.values() for nic in vm.nics)
        return {nic.mac.lower() for nic in nics if not nic.isolated}

    async def _create_vm_from_archive(self, task: TaskContext, arguments: Import) -> None:
        received = unpacking.upload_from_dict(arguments.received)
        pool = self.pool_choice(
            task, arguments.id, None if arguments.former_pools else received.pool
        )
        unpack = partial(
            unpacking.unpack,
            self._pools,
            received,
            pool,
            arguments.id,
            progress=lambda done, total: task.progress("unpacking", done, total, "bytes"),
        )
        await self.create_vm(
            task,
            arguments.id,
            arguments.name,
            pool,
            unpack,
            {},
            project=arguments.project,
            is_archive=True,
        )

    def pool_choice(self, task: TaskContext, id: str, requested: str | None) -> PoolChoice:
        """Return the choice of pools for the new VM *id*, in which *task* then cleans up."""
        return PoolChoice(
            self._pools.get(requested) if requested else None,
            lambda pool: task.record_undo(RemoveImport(id=id, pool=pool.name)),
        )

    async def create_vm(
        self,
        task: TaskContext,
        id: str,
        name: str,
        pool: Pool | PoolChoice,
        unpack: Unpack,
        origin: responses.VmOrigin,
        *,
        project: str | None = None,
        is_archive: bool = False,
        finish: Callable[[Vm], Awaitable[tuple[Vm, list[str]]]] | None = None,
    ) -> None:
        """Create the stopped VM *id*, which *task* holds, and commit with more than *origin*.

        The VM need not be able to run here; the result's ``before_start`` says what it lacks.
        Without a *name* it keeps its short one, in *project* or else in its former project.
        *finish* makes the last changes to the unpacked VM, and names them.
        """
        if isinstance(pool, Pool):
            await task.record_undo(RemoveImport(id=id, pool=pool.name))
        notes: list[str] = [*filter(None, [origin.get("warning")])]

        async def adapt(vm: Vm) -> Vm:
            target = project_of(name) if name else project or project_of(vm.name)
            if name and target == project_of(vm.name):
                vm = vm.model_copy(update={"former_names": vm.with_name(name).former_names})
            # Anyone can write an archive, and name the networks of any project in it.
            if is_archive or target != project_of(vm.name):
                vm = await self._move_into(target, vm, notes)
            return await self._assign_identity(name, notes, vm)

        vm, unpacked_images = await unpack(adapt)
        if finish is not None:
            vm, changed = await finish(vm)
            notes += changed
        # Unpacking is slow: the name may have been taken meanwhile.
        await self._admission.admit_stopped(vm)
        notes += pool.notes if isinstance(pool, PoolChoice) else ()
        notes += await notes_on_secure_boot(self._pools, vm)
        notes += await notes_on_boot(self._hypervisor, vm, "this node")
        if faults := await self._admission.faults_for(vm):
            notes.append(f"{faults}; `novacron vm place {vm.name}` migrates it to a better node")
        before_start = await self._before_start(vm)
        new_images: list[Image] = []
        duplicates = {}
        for image in unpacked_images:
            former = image.name and in_project(project_of(vm.name), image.name)
            image = image.model_copy(update={"name": former})
            if (known := await self._find_identical_image(image, vm, new_images)) is not None:
                vm = with_image(vm, image.id, known)
                duplicates[image] = known
            else:
                new_images.append(
                    image.model_copy(update={"name": image.name or _invented_name(vm, image)})
                )
        for duplicate in duplicates:
            await driver_for(self._pools, duplicate.pool).delete_image(duplicate.id)
        images = {**self._inventory.images, **{image.id: image for image in new_images}}
        notes += notes_on_protection(vm, images, self._pools.all())
        async with self._admission.claiming(vm, Purpose.IMPORT), AsyncExitStack() as claims:
            named = [
                await claims.enter_async_context(self._names.claimed(image, exact=False))
                for image in new_images
            ]
            for image in named:
                await claims.enter_async_context(self._admission.projects.reserving_image(image))
            notes += [
                f"image {old.name} is called {new.name}, because another image has its name"
                for old, new in zip(new_images, named, strict=True)
                if old.name != new.name
            ]
            # Nothing protected the reused images while the names were being reserved.
            for reused in duplicates.values():
                if reused.id not in self._inventory.images and reused not in new_images:
                    raise VmConflictError(
                        f"cannot import {vm.name}",
                        why=f"image {reused.name}, which the VM needs, was deleted during the import",
                        remedy="run the import again",
                    )
            shown = summary(vm, self._power, "", "")
            result: responses.NewVmResult = {**origin, "before_start": before_start, "vm": shown}
            async with task.committing(result | as_warning(notes)) as commit:
                await commit(
                    *map(self._inventory.image_to_record, named), self._inventory.to_record(vm)
                )
                for image in named:
                    self._inventory.cache_image(image)
                self._inventory.cache(vm)
                if (history := self._history.loaded) is not None:
                    await history.follow_to(vm)

    async def _before_start(self, vm: Vm) -> list[str]:
        needs = await self._admission.before_start(vm)
        vm = await fitted_here(self._hypervisor, vm)
        try:
            # Admission leaves this to QEMU, and to a guest that does not boot without its level.
            await checked_cpu_model(self._hypervisor, vm.cpu_model or CPU_MODEL)
        except VmInvalidError as exc:
            exc.remedy = f"choose another with `novacron vm edit {vm.name} --cpu-model auto`"
            needs.append(str(exc))
        except VmUnavailableError as exc:
            needs.append(str(exc))
        return needs

    async def _move_into(self, project: str, vm: Vm, notes: list[str]) -> Vm:
        """Return *vm* in *project*, and append to *notes* which networks it changes."""
        is_inside = all(project_of(name) == project for name in named_networks(vm))
        shared = () if is_inside else await self._reservations.shared_with(project)
        moved = moved_into(project, vm, shared)
        if has_peer_vms(moved):
            moved = without_foreign_peers(moved, await self._reservations.peer_names())
        notes += [
            f"network {old.network} is of another project: the NIC is in {new.network}"
            for old, new in zip(vm.nics, moved.nics, strict=True)
            if old.network != new.network
        ]
        return moved

    async def _assign_identity(self, name: str, notes: list[str], vm: Vm) -> Vm:
        """Give an imported VM its name, unique addresses and, if it is a copy, a new instance id.

        What it loses is appended to *notes*.
        """
        original, others = vm, self._inventory.vms.values()
        original_is_here = any(instance_id(other) == vm.instance_id for other in others)
        replaces = name.lower() in ("", vm.name.lower()) and not original_is_here
        taken = self._taken_macs()
        nics = tuple(
            nic.model_copy(update={"id": new_id(), "mac": new_mac()})
            if nic.mac.lower() in taken
            else nic
            for nic in vm.nics
        )
        instance = vm.instance_id if replaces else None
        vm = vm.model_copy(update={"name": name or vm.name, "nics": nics, "instance_id": instance})
        vm = vm.model_copy(update={"inherits_rules": bool(vm.ancestors)})
        vm = await self._without_unsupported_uuid(vm, notes)
        await self._admission.admit_stopped(vm)
        adopted = self._without_gateway_ports(await self._reserve_nics(vm, notes))
        if replaces and vm.ancestors:
            notes += notes_on_macs(original, adopted)
        notes += notes_on_import(vm, adopted)
        if [nic.mac.lower() for nic in adopted.nics] != [nic.mac.lower() for nic in vm.nics]:
            # The original is on another node, and cloud-init must configure the new MAC.
            return adopted.model_copy(update={"instance_id": None})
        return adopted

    async def _without_unsupported_uuid(self, vm: Vm, notes: list[str]) -> Vm:
        """Drop a UUID that is only a former id, if that alone would bar *vm* from older releases."""
        plain = vm.model_copy(update={"uuid": ""})
        if vm.uuid not in vm.ancestors or required_version(plain) >= IDENTITY_SPEC_VERSION:
            return vm
        if not await self._admission.releases.any_is_older(IDENTITY_SPEC_VERSION):
            return vm
        notes.append(
            "the guest sees a new UUID, because a node or paired site runs an older release; "
            f"to keep the former one: novacron vm edit {vm.name} --uuid {vm.uuid}"
        )
        return plain

    async def _reserve_nics(self, vm: Vm, notes: list[str]) -> Vm:
        """Reserve the NICs that can be. The node reserves the others once that is possible."""
        possible = []
        for nic in vm.nics:
            alone = vm.model_copy(update={"nics": (nic,)})
            try:
                await self._admission.networks.check(alone, "", arriving=True)
            except VmNotFoundError:
                continue
            except VmUnavailableError:
                pass  # The network may exist on other nodes.
            possible.append(nic)
        try:
            adopted = await self._reservations.adopt(
                vm.model_copy(update={"nics": tuple(possible)})
            )
        except (StateUnavailableError, VmCapacityError, VmNotFoundError, VmUnavailableError) as exc:
            notes.append(f"the VM's addresses are not reserved yet: {exc}")
            return vm
        by_slot = {nic.slot: nic for nic in adopted.nics}
        return vm.model_copy(update={"nics": tuple(by_slot.get(nic.slot, nic) for nic in vm.nics)})

    def _without_gateway_ports(self, vm: Vm) -> Vm:
        """Drop the ports of user NICs that a gateway publishes, and so would intercept."""

        def is_free(port: Publish) -> bool:
            try:
                self._admission.networks.check_host_ports(vm, [port])
            except VmConflictError:
                return False
            return True

        nics = tuple(
            nic.model_copy(update={"publish": tuple(filter(is_free, nic.publish))})
            if nic.kind == "user"
            else nic
            for nic in vm.nics
        )
        return vm.model_copy(update={"nics": nics})

    async def _find_identical_image(
        self, image: Image, vm: Vm, new: Iterable[Image]
    ) -> Image | None:
        """Return an image of the VM's project with the same content, to use in place of *image*.

        A VM in a shared pool needs it there. A copy under another name serves only if the former
        name is unknown or taken, because apply files name images.
        """
        shared = all(self._pools.get(pool).shared for pool in (vm.pool, image.pool))
        images = [
            one
            for one in (*self._inventory.images.values(), *new)
            if project_of(one.name) == project_of(vm.name)
        ]
        identical = [
            one
            for one in images
            if (one.kind, one.sha256) == (image.kind, image.sha256)
            and (one.pool == image.pool or not shared)
            and await self._has_file(one)
        ]
        named = [one for one in images if one.name.lower() == image.name.lower()]
        if image.name and not named:
            return None
        return next(iter([one for one in identical if one in named] or identical), None)

    async def _has_file(self, image: Image) -> bool:
        """A record outlives its file and its pool, whose loss may be the reason for a restore."""
        try:
            await self._pools.require_present([image.pool])
            found = await driver_for(self._pools, image.pool).info(store.image_file(image))
        except (VmError, OSError):
            return False
        return found.stored_bytes == image.file_bytes

    async def _remove_unpacked_files(self, step: RemoveImport) -> None:
        # The id is unique to the task, and has a record only if the task succeeded.
        if step.id not in self._inventory.vms and step.pool not in self._pools.given_up:
            await installation.remove_unpacked(self._pools, self._pools.get(step.pool), step.id)


def _invented_name(vm: Vm, image: Image) -> str:
    """Return a name for an image whose former one is unknown, such as ``web-kernel``."""
    uses = {vm.kernel: "kernel", vm.initrd: "initrd"} | {one.image: one.name for one in vm.disks}
    return with_suffix(vm.name, uses[image.id][:12].rstrip("-"))
