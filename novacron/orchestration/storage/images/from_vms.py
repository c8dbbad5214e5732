"""Images of a VM's disk, as it is now or as it was at a snapshot, with that VM's hardware."""

from __future__ import annotations

from functools import partial

import trio

from novacron.files.stored import new_id
from novacron.orchestration.host import Host
from novacron.orchestration.storage.capture import Capture, capture
from novacron.orchestration.storage.images.local import Images, NewImage
from novacron.orchestration.storage.images.names import ClusterImageNames
from novacron.orchestration.storage.images.requests import CreateImage
from novacron.orchestration.storage.images.templates import (
    choose_disk,
    notes_on_template,
    trailer_of,
)
from novacron.orchestration.storage.restores import vm_at_snapshot
from novacron.orchestration.storage.snapshots import find_snapshot
from novacron.orchestration.vms.overlays import Overlays
from novacron.parsing.project_names import name_beside
from novacron.tasks.queue import Task, TaskContext
from novacron.tasks.traits import Holding, Resource, Traits
from novacron.units import VmId
from novacron.vm.devices import state_files
from novacron.vm.devices.firmware import VARIABLES_NAME
from novacron.vm.errors import VmUnavailableError
from novacron.vm.spec import Disk, Snapshot, Vm
from novacron.vm.storage import allocation
from novacron.vm.storage.drivers import driver_for
from novacron.vm.storage.images import trailer
from novacron.vm.storage.images.incoming import Received, storage_error
from novacron.vm.versions import TEMPLATE_SPEC_VERSION


class CreateImageTask(NewImage):
    KIND = "image.create"
    TRAITS = Traits(
        title="Creating image {} from a VM",
        report="plain",
        resource=Resource("image", id_at="", makes="image"),
        visible_to="project",
        takes_slot=True,
        delays_balancing="",
        cancelled_without=("link", "pool"),
        reads=None,
        holds=Holding(
            effect="none",
            pools="all",
            needs_whole_disks="create an image of {}",
            displaces_view=True,
            failover="yields",
            is_brief=False,
            despite_rollback=False,
        ),
    )
    vm: VmId
    snapshot: str | None
    """Its id."""
    disk: str | None
    pool: str


class VmTemplates:
    def __init__(
        self, host: Host, overlays: Overlays, images: Images, names: ClusterImageNames
    ) -> None:
        self._inventory = host.inventory
        self._pools = host.pools
        self._power = host.power
        self._admission = host.admission
        self._tasks = host.tasks
        self._overlays = overlays
        self._images = images
        self._names = names
        host.tasks.register(CreateImageTask, self._run)

    async def create(self, request: CreateImage, caller: str) -> Task:
        """Queue a task that creates an image from a VM. Raises VmError for all that is known now."""
        vm = self._inventory.get(request.vm)
        arguments = CreateImageTask(
            id=new_id(),
            name=name_beside(vm.name, request.name),
            kind="disk",
            vm=vm.id,
            snapshot=find_snapshot(vm, request.snapshot).id if request.snapshot else None,
            disk=request.disk,
            pool=self._pools.get(request.pool).name,
        )
        await self._check(arguments)
        return await self._tasks.enqueue(arguments, arguments.name, caller=caller, holds=[vm.id])

    async def _check(self, arguments: CreateImageTask) -> tuple[Vm, Snapshot | None, Disk]:
        """Return the VM as the image is to have it, with its snapshot and its disk."""
        vm, name = self._inventory.get(arguments.vm), arguments.name
        snapshot = find_snapshot(vm, arguments.snapshot) if arguments.snapshot else None
        source = vm_at_snapshot(vm, snapshot) if snapshot else vm
        disk = choose_disk(source, arguments.disk)
        if self._admission.releases.has_older_node(TEMPLATE_SPEC_VERSION):
            raise VmUnavailableError(
                f"cannot create image {name}",
                why="a node runs an older release, which would ignore the image's hardware",
                remedy="upgrade all nodes first; `novacron nodes` shows their releases",
            )
        await self._pools.require_present([arguments.pool])
        await self._names.check_unused(name)
        await self._admission.projects.check_image(name, arguments.pool, downloads=False)
        if snapshot is None and self._power.state(vm.id).has_qemu:
            what = f"a temporary snapshot of the running {vm.name}"
            await allocation.require_room(self._pools, vm.disks, what)
        return source, snapshot, disk

    async def _run(self, task: TaskContext, arguments: CreateImageTask) -> None:
        # First, because it completes an interrupted merge, which may change the record.
        shared, id = self._overlays.shared, arguments.vm
        reconcile = partial(self._overlays.reconciled_guest, id)
        guest = None if arguments.snapshot else await shared.as_owner(id, reconcile)
        if arguments.snapshot:
            await self._overlays.release_snapshots(id)
        vm, snapshot, disk = await self._check(arguments)
        if guest is not None:
            step = partial(capture, task, self._pools, self._overlays, vm, guest)
            captured = await shared.as_owner(id, partial(step, freezes=vm.freeze_backups))
        else:
            copies = snapshot.state_files if snapshot else {}
            captured = Capture(vm, await state_files.read_all(self._pools, vm, copies))
        variables = await _inherited_variables(captured)
        has_run = guest is not None or bool(snapshot and snapshot.memory)
        notes = notes_on_template(captured, disk, has_run=has_run, has_variables=bool(variables))
        pool = self._pools.get(arguments.pool)

        def report(part: float) -> None:
            task.progress(f"copying {disk.name}", round(part * 100), 100, "")

        report(0)
        async with driver_for(self._pools, disk.pool).flattened(disk.file, pool, report) as path:
            # The copy changes nothing of the VM, so it needs the lease only at its end.
            await shared.confirm_read(vm)
            if guest is not None:
                await shared.as_owner(id, partial(self._overlays.consolidate, id, task=task))
            end = trailer_of(vm, snapshot, disk)
            try:
                size_bytes = await trio.to_thread.run_sync(trailer.append, path, end, variables)
            except OSError as exc:
                raise storage_error(pool, f"image {arguments.name}", exc) from exc
            received = Received(pool.name, path, arguments.name, end.source, "", size_bytes)
            await self._images.store(task, arguments, received, notes)


async def _inherited_variables(captured: Capture) -> bytes:
    def convert(content: bytes) -> bytes:
        from novacron.vm.uefi.inherited import for_image

        return for_image(content, secure_boot=captured.vm.secure_boot) or b""

    content = captured.state.get(VARIABLES_NAME)
    return await trio.to_thread.run_sync(convert, content) if content else b""
