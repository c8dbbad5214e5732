"""Makes a round a VM of this site, on the copy's holder."""

from __future__ import annotations

import contextlib
from typing import Final

import trio
from pydantic import Field

from novacron.files.stored import new_id
from novacron.orchestration.frame.cluster_records import ClusterRecords
from novacron.orchestration.host import Host
from novacron.orchestration.host.admission import Purpose
from novacron.orchestration.host.guest_networks import Reservations
from novacron.orchestration.nodes.vm_catalog.records import VMS
from novacron.orchestration.sites.recovery import return_protection
from novacron.orchestration.sites.recovery.inspection import Inspector, Source
from novacron.orchestration.sites.recovery.messages import Maps
from novacron.orchestration.sites.recovery.primaries import Primaries
from novacron.orchestration.sites.recovery.steps import NodeSteps, Step
from novacron.orchestration.sites.recovery.verification import Verifier
from novacron.orchestration.storage.archive_imports import Adapt, VmImports
from novacron.orchestration.vms.nic_warnings import notes_on_import
from novacron.orchestration.vms.wiring import VmServices
from novacron.tasks.queue import TaskContext
from novacron.tasks.record import UndoStep
from novacron.tasks.traits import Holding, Resource, Traits
from novacron.units import VmId
from novacron.vm.archive import installation
from novacron.vm.archive.installation import UnpackedVm
from novacron.vm.errors import VmConflictError
from novacron.vm.pool_layout import PoolChoice
from novacron.vm.site_copies.restoring import restore_round
from novacron.vm.spec import Vm
from novacron.vm.storage import volumes
from novacron.vm.storage.drivers import driver_for

RESTORES_AT_ONCE: Final = 4


class InstallStep(Step):
    KIND = "site.step.install"
    TRAITS = Traits(
        title="Creating {} from its copy",
        report="plain",
        resource=Resource("vm", id_at="vm", makes="vm"),
        visible_to="no member",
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
    key: str
    round: str
    token: str
    runs: bool
    protects_back: bool = True
    maps: Maps = Field(default_factory=Maps)


class RemoveUnpacked(UndoStep):
    KIND = "remove_site_files"
    id: str
    name: str
    media_id: str
    pools: tuple[str, ...]


class Unpacker:
    """Creates the files of a VM that has no record yet, and removes them if its task fails."""

    def __init__(
        self, host: Host, vms: VmServices, reservations: Reservations, cluster: ClusterRecords
    ) -> None:
        self._cluster = cluster
        self._host, self._vms, self._reservations = host, vms, reservations
        self._limiter = trio.CapacityLimiter(RESTORES_AT_ONCE)
        host.tasks.register_undo(RemoveUnpacked, self.remove, safe_later=True)

    async def unpack(
        self,
        task: TaskContext,
        source: Source,
        round: str,
        id: str,
        adapt: Adapt,
        tracker: str = "",
    ) -> tuple[UnpackedVm, RemoveUnpacked]:
        pools = self._host.pools
        names = tuple(
            sorted({source.copy.pool, *source.pool_map.values(), *source.disk_pools.values()})
        )
        for name in names:
            await pools.require_present([name])
            # Of the same VM, from before a node was declared lost.
            if await driver_for(pools, name).has_vm_directory(id):
                await self._vms.trash_store.add_orphans(name, [volumes.directory_of(id)])
        undo = RemoveUnpacked(id=id, name=source.original.name, media_id=new_id(), pools=names)
        await task.record_undo(undo)
        task.progress("creating the disks")
        async with self._limiter:
            unpacked = await restore_round(
                pools,
                source.stored,
                round,
                id,
                adapt,
                pool_map=source.pool_map,
                disk_pools=source.disk_pools,
                default_pool=source.copy.pool,
                tracker=tracker,
                media_id=undo.media_id,
            )
        return unpacked, undo

    async def reserve_nics(self, vm: Vm, notes: list[str]) -> Vm:
        """Give each NIC its MAC and addresses if they are free here, and otherwise others."""
        await self._host.admission.networks.check(vm, f"cannot connect {vm.name}", arriving=False)
        reserved = await self._reservations.adopt(vm)
        notes += notes_on_import(vm, reserved)
        notes += [
            f"the MAC address {old.mac} is in use here, so the NIC has {new.mac}"
            for old, new in zip(vm.nics, reserved.nics, strict=True)
            if old.mac.lower() != new.mac.lower()
        ]
        return reserved

    def claiming(self, vm: Vm) -> contextlib.AbstractAsyncContextManager[None]:
        return self._host.admission.claiming(vm, Purpose.IMPORT)

    async def remove(self, undo: RemoveUnpacked) -> None:
        if undo.id in self._host.inventory.vms:
            return
        host = self._host
        vm = Vm(id=undo.id, name=undo.name, memory_bytes=0)
        await host.power.stop(vm, force=True, timeout_seconds=0)
        await host.hypervisor.exit_status(undo.id)  # The launcher forgets the process.
        await host.hypervisor.pool_access.after_exit(undo.id, host.hypervisor.directory(undo.id))
        for pool in await self._vms.trash_store.require_pools(undo.pools):
            # While this node was down, another may have made the VM in the same directory.
            if not (pool.shared and (await (await self._cluster.start()).read(VMS, undo.id))[0]):
                await driver_for(host.pools, pool.name).delete_vm(undo.id)
            await installation.remove_unpacked(host.pools, pool, undo.media_id)
        await host.hypervisor.remove_directory(undo.id)

    async def release_nics(self, id: VmId) -> None:
        await self._reservations.release_forgotten(id)

    async def detach_from_copy(self, id: VmId) -> None:
        """Have the disks read in what they still share with the copy."""
        if vm := self._host.inventory.vms.get(id):
            await self._vms.overlays.merge_if_needed(vm)


class Installer:
    """The VM gets its record only after this site is recorded as its primary."""

    def __init__(
        self,
        steps: NodeSteps,
        inspector: Inspector,
        unpacker: Unpacker,
        imports: VmImports,
        primaries: Primaries,
        verifier: Verifier,
    ) -> None:
        self._steps, self._inspector, self._unpacker = steps, inspector, unpacker
        self._imports, self._primaries, self._verifier = imports, primaries, verifier
        self._saving = trio.Lock()
        """One VM at a time, so that the next finds the kernel or ISO that they share."""
        steps.register(InstallStep, self._install)

    async def _install(self, task: TaskContext, step: InstallStep) -> None:
        await self._primaries.cluster.refresh()
        self._inspector.check_absent(step.vm, step.name)
        source = await self._inspector.source(step.key, step.round, step.maps)
        notes: list[str] = []
        turn = contextlib.AsyncExitStack()

        async def fit(vm: Vm) -> Vm:
            return await self._unpacker.reserve_nics(source.adapt(vm).vm, notes)

        async def unpack(as_import: Adapt) -> UnpackedVm:
            """Unlike an import, the VM keeps its identity."""
            (vm, images), _ = await self._unpacker.unpack(
                task, source, step.round, step.vm, fit, source.copy.pairing
            )
            # So that the parent decides only for VMs whose names and quota fit together.
            async with self._unpacker.claiming(vm):
                await self._steps.pause(task, step, {"notes": notes})
            record = await self._primaries.read(step.vm)
            if record is None or not record.is_here or record.token != step.token:
                raise VmConflictError(
                    f"{step.name} stays at site {source.terms.site}",
                    why="the task that was to bring it here has ended",
                )
            if step.protects_back:
                copy = return_protection.with_maps(source.copy, step.maps)
                await return_protection.begin(self._primaries.cluster, copy, vm)
            await self._verifier.begin(source.copy, step.round, vm)
            await turn.enter_async_context(self._saving)
            return UnpackedVm(vm.model_copy(update={"generation": record.installed}), images)

        async with turn:
            await self._imports.create_vm(task, step.vm, step.name, PoolChoice(), unpack, {})
        if not step.runs:
            await self._unpacker.detach_from_copy(step.vm)
