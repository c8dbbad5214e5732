"""Importing a VM from an archive. Unpacking needs twice the archive's size in the pool."""

from __future__ import annotations

from collections.abc import AsyncIterable, Awaitable, Callable
from contextlib import AsyncExitStack
from functools import partial

from novacron.component import JsonObject
from novacron.orchestration.host import Host
from novacron.orchestration.host.admission import Purpose
from novacron.orchestration.host.guest_networks import Reservations
from novacron.orchestration.images.local import ImageNames
from novacron.orchestration.vms.blueprint import new_mac
from novacron.orchestration.vms.nic_warnings import as_warning, notes_on_import
from novacron.orchestration.vms.views import summary
from novacron.stored import new_id
from novacron.tasks.queue import Task, TaskContext
from novacron.tasks.record import TaskArguments, UndoStep
from novacron.vm import archive
from novacron.vm.cloud_init.seed import instance_id
from novacron.vm.devices.registry import with_image
from novacron.vm.errors import VmConflictError
from novacron.vm.spec import Image, Publish, Vm
from novacron.vm.storage.images import store
from novacron.vm.storage.images.file_streams import FileSource
from novacron.vm.storage.images.incoming import receive
from novacron.vm.storage.pool import Pool
from novacron.vm.storage.pools import LOCAL

Adapt = Callable[[Vm], Awaitable[Vm]]
Unpack = Callable[[Adapt], Awaitable[archive.UnpackedVm]]


class Import(TaskArguments):
    KIND = "vm.import"
    id: str
    name: str
    """Empty: the name in the archive."""
    received: archive.StoredUpload


class RemoveImport(UndoStep):
    KIND = "remove_import"
    id: str
    pool: str


class VmImports:
    def __init__(self, host: Host, names: ImageNames, reservations: Reservations) -> None:
        self._reservations = reservations
        self._inventory = host.inventory
        self._pools = host.pools
        self._power = host.power
        self._admission = host.admission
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
        pool: str = LOCAL,
    ) -> Task:
        """Receive an archive into *pool* and queue a task that creates a stopped VM from it.

        The VM gets a new id, and the archive's name if *name* is empty. Raises VmError: the name is
        taken, the node is cordoned, or the pool is unknown, absent or full.
        """
        subject = name or "a VM"
        self._admission.check_new(subject)
        if name:
            await self._admission.names.check(name)
        target = self._pools.get(pool)
        received = await receive(self._pools, target, content, name or "the archive", size=size)
        arguments = Import(id=new_id(), name=name, received=archive.upload_to_dict(received))
        return await self._tasks.enqueue(arguments, subject, caller=caller, holds=[arguments.id])

    async def _create_vm_from_archive(self, task: TaskContext, arguments: Import) -> None:
        received = archive.upload_from_dict(arguments.received)
        pool = self._pools.get(received.pool)
        unpack = partial(
            archive.unpack,
            self._pools,
            received,
            pool,
            arguments.id,
            progress=lambda done, total: task.progress("unpacking", done, total, "bytes"),
        )
        await self.create_vm(task, arguments.id, arguments.name, pool, unpack, {})

    async def create_vm(
        self, task: TaskContext, id: str, name: str, pool: Pool, unpack: Unpack, result: JsonObject
    ) -> None:
        """Create the stopped VM *id*, which *task* holds, and commit with more than *result*."""
        await task.record_undo(RemoveImport(id=id, pool=pool.name))
        notes: list[str] = []
        vm, unpacked_images = await unpack(partial(self._assign_identity, name, notes))
        # Unpacking is slow: the name may have been taken meanwhile.
        await self._admission.admit(vm, Purpose.IMPORT)
        new_images = []
        duplicates = {}
        for image in unpacked_images:
            if (known := self._find_identical_image(image, pool)) is not None:
                vm = with_image(vm, image.id, known)
                duplicates[image.id] = known
            else:
                new_images.append(image)
        for duplicate in duplicates:
            await store.remove(pool, duplicate)
        async with self._admission.names.reserving(vm.name, vm.id), AsyncExitStack() as claims:
            named = [
                await claims.enter_async_context(self._names.claimed(image, exact=False))
                for image in new_images
            ]
            # Nothing protected the reused images while the names were being reserved.
            for reused in duplicates.values():
                if reused.id not in self._inventory.images:
                    raise VmConflictError(
                        f"cannot import {vm.name}",
                        why=f"image {reused.name}, which the VM needs, was deleted during the import",
                        remedy="run the import again",
                    )
            await task.commit(
                *map(self._inventory.image_to_record, named),
                self._inventory.to_record(vm),
                result=result | {"vm": summary(vm, self._power, "", "")} | as_warning(notes),
            )
            for image in named:
                self._inventory.cache_image(image)
            self._inventory.cache(vm)

    async def _assign_identity(self, name: str, notes: list[str], vm: Vm) -> Vm:
        """Give an imported VM its name, unique addresses and, if it is a copy, a new instance id.

        What it loses is appended to *notes*.
        """
        others = self._inventory.vms.values()
        original_is_here = any(instance_id(other) == vm.instance_id for other in others)
        replaces = name.lower() in ("", vm.name.lower()) and not original_is_here
        taken = {nic.mac.lower() for other in others for nic in other.nics}
        nics = tuple(
            nic.model_copy(update={"id": new_id(), "mac": new_mac()})
            if nic.mac.lower() in taken
            else nic
            for nic in vm.nics
        )
        instance = vm.instance_id if replaces else None
        vm = vm.model_copy(update={"name": name or vm.name, "nics": nics, "instance_id": instance})
        await self._admission.admit(vm, Purpose.IMPORT)
        adopted = self._without_gateway_ports(await self._reservations.adopt(vm))
        notes += notes_on_import(vm, adopted)
        if [nic.mac.lower() for nic in adopted.nics] != [nic.mac.lower() for nic in vm.nics]:
            # The original is on another node, and cloud-init must configure the new MAC.
            return adopted.model_copy(update={"instance_id": None})
        return adopted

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

    def _find_identical_image(self, image: Image, pool: Pool) -> Image | None:
        """Return an existing image with the same content. A VM in a shared pool needs it there."""
        for known in self._inventory.images.values():
            reachable = known.pool == pool.name or not pool.shared
            if reachable and (known.kind, known.sha256) == (image.kind, image.sha256):
                return known
        return None

    async def _remove_unpacked_files(self, step: RemoveImport) -> None:
        # The id is unique to the task, and has a record only if the task succeeded.
        if step.id not in self._inventory.vms and step.pool not in self._pools.given_up:
            await archive.remove_unpacked(self._pools, self._pools.get(step.pool), step.id)
