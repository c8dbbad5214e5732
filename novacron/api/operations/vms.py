"""Operations on VMs."""

from __future__ import annotations

from typing import TYPE_CHECKING

from novacron.api.operations.operation import Group, members, operation
from novacron.orchestration.availability.failover.component import VmFailover
from novacron.orchestration.imports.sources.component import Sources
from novacron.orchestration.migration.component import Migration
from novacron.orchestration.scheduler.component import Scheduling
from novacron.orchestration.storage.component import Storage
from novacron.orchestration.storage.images.component import VmImages
from novacron.orchestration.vms.component import Vms
from novacron.orchestration.vms.metrics.component import VmMetrics

if TYPE_CHECKING:
    from novacron import responses
    from novacron.api.operations.caller import Caller
    from novacron.api.operations.requests import Nothing
    from novacron.orchestration.frame.requests import (
        CreateVm,
        DeleteVm,
        EditVm,
        Execute,
        OfVm,
        ReadLog,
        ReplaceVm,
        RestartVm,
        StopVm,
    )
    from novacron.orchestration.imports import requests as import_requests
    from novacron.orchestration.migration.requests import MigrateVm
    from novacron.orchestration.storage.images.requests import ChangeCdrom, RebuildVm
    from novacron.orchestration.storage.requests import (
        AddDisk,
        ChangeFirmware,
        CloneVm,
        DeleteSnapshot,
        LimitDisk,
        MoveDisk,
        OfDisk,
        OfSnapshot,
        RemoveDisk,
        ResizeDisk,
        RestoreSnapshot,
        TakeSnapshot,
    )
    from novacron.orchestration.vms.metrics.requests import ReadVmUsage

# `bridge`, `pci_devices`, `host_loopback`, `anti_spoofing` and `trunk` are left to the admission of
# the VM, which knows what its project allows.
_SETTING_FIELDS = """
    after:related-vm near:related-name away_from:related-name cpus cpu_model memory_bytes append
    pci_devices display hyperv clock boot_order vmgenid uuid restart autostart ready where network_bps
    on_node_loss replicate_seconds on_host_shutdown protect tags description host_loopback
    publish.protocol publish.host_address publish.host_port publish.guest_port nic_queues
    nic_ring disk_cache io_threads freeze_backups freeze_replicas freeze_sites
    max_cpus max_memory_bytes balancing numa cpu_shares"""
NEW_VM_FIELDS = f"""
    name:new pool:pool image:image kernel:image initrd:image iso:image extra_isos:image
    nics.network:network nics.ips nics.mac nics.model nics.anti_spoofing nics.limit_bits_per_second
    nics.trunk bridge disk_bytes disk_bus nic_model firmware chipset os secure_boot tpm ssh_keys
    user_data password start managed_by {_SETTING_FIELDS}"""
_CHANGED_VM_FIELDS = (
    f"vm:vm name:new-beside eject forget_password disk_buses nic_models {_SETTING_FIELDS}"
)
IMPORT_FIELDS = "name:new project:project pool:pool networks:networks cpus memory_bytes"
# A deadline or a floor takes bandwidth from the migrations of other projects.
_MIGRATION_FIELDS = (
    "vm:vm to:node deadline_seconds:closed floor_bps:closed max_downtime limit_bps offline "
    "ignore_faults"
)


class VmOperations(Group):
    orchestrated = True

    @operation("vm.list", "GET /vms", action="vm.read")
    @members(shows="vms")
    async def list_vms(self, caller: Caller, request: Nothing) -> responses.VmList:
        """List this node's VMs, without their disks, NICs and snapshots."""
        vms, projects = (await self._use(Vms)).vms, caller.scope.listed
        if caller.page is None:
            return {"vms": list(vms.list(projects))}
        from novacron.api.operations.vm_pages import local_page

        return {"vms": local_page(caller.page, vms, self._host.inventory, projects)}

    @operation("vm.read", "GET /vms/{vm}")
    @members("vm:vm")
    async def view(self, caller: Caller, request: OfVm) -> responses.Vm:
        """Get one VM with its state, disks, NICs and snapshots, and what holds for it."""
        from novacron.api.operations.vm_checks import VmChecker

        vms = (await self._use(Vms)).vms
        failover = self._orchestration.feature(VmFailover).loaded
        stranded = await failover.stranded.view(request.vm) if failover else None
        shown = stranded or await vms.view(request.vm)
        found = await VmChecker(self._services).of_vm(shown["id"])
        return shown | {"promises": found["promises"], "unchecked": found["unchecked"]}

    @operation("vm.create", "POST /vms")
    @members(NEW_VM_FIELDS)
    async def create(self, caller: Caller, request: CreateVm) -> responses.TaskStarted:
        """Create and start a VM, on the best node unless one is given; the task's result is the VM.
        Refused at once if a name, image, port or size is unusable, or the host lacks memory."""
        creation = (await self._use(Scheduling)).vm_creation
        return await creation.create(request, str(caller), caller.principal, here=caller.here)

    @operation(
        "plan.vm.replace", "POST /plans/vms/{vm}/replacement", action="vm.delete", dry_run="always"
    )
    @members(f"vm:vm trash on:node {NEW_VM_FIELDS}", shows="plan")
    async def plan_replacement(self, caller: Caller, request: ReplaceVm) -> responses.Plan:
        """Show what deleting a VM and creating another would end, destroy or refuse, and change
        nothing (dry run). The old VM's name, room, quota, addresses and ports count as free."""
        from novacron.api.operations.plans.planning import Planning
        from novacron.api.operations.plans.vms import Changes

        changes = Changes(self._services)
        return await Planning(self._services).dry_run(
            lambda: changes.vm_replace(caller, request), caller
        )

    @operation("vm.import.plan", "POST /vms/import/plan", action="vm.create", dry_run="always")
    @members(f"{IMPORT_FIELDS} descriptor uefi_variables")
    async def plan_import(
        self, caller: Caller, request: import_requests.PlanImport
    ) -> responses.ImportPlan:
        """Show the VM that an import from another hypervisor would create, and what it would lose."""
        return await (await self._use(Sources)).foreign_imports.plan(request)

    @operation("vm.edit", "PATCH /vms/{vm}")
    @members(_CHANGED_VM_FIELDS)
    async def edit(self, caller: Caller, request: EditVm) -> responses.Vm:
        """Update the given settings of a VM. `restart_needed` shows whether a restart is required.
        A running VM gets more vCPUs and memory at once, within the maxima that it was started with."""
        scheduler = (await self._use(Scheduling)).scheduler
        if request.name is None:
            return await scheduler.edit(request, str(caller))
        before = self._host.inventory.get(request.vm)
        vm = await scheduler.edit(request, str(caller))
        if (file := before.managed_by.get(before.id)) and not vm.get("managed_by"):
            note = f"{vm['name']} no longer belongs to the apply file {file}; remove it there, or the file creates a new {before.name}"
            vm["notes"] = [*vm.get("notes", ()), note]
        return vm

    @operation("vm.delete", "DELETE /vms/{vm}")
    @members("vm:vm force trash")
    async def delete(self, caller: Caller, request: DeleteVm) -> responses.TaskStarted:
        """Delete a VM with its disks and snapshots. A running VM requires `force`."""
        return self._task_response(await (await self._use(Vms)).vms.delete(request, str(caller)))

    @operation("vm.rebuild", "POST /vms/{vm}/rebuild")
    @members(
        "vm:vm image:image kernel:image initrd:image append disk_bytes ssh_keys user_data password force timeout"
    )
    async def rebuild(self, caller: Caller, request: RebuildVm) -> responses.TaskStarted:
        """Give a VM a new root disk from an image, on which cloud-init runs anew. All else stays.
        The old root disk goes to the trash; see the result's `trash`. A running VM requires `force`."""
        return self._task_response(
            await (await self._use(VmImages)).rebuilds.rebuild(request, str(caller))
        )

    @operation("vm.start", "POST /vms/{vm}/start")
    @members("vm:vm")
    async def start(self, caller: Caller, request: OfVm) -> responses.TaskStarted:
        """Start a VM."""
        return self._task_response(
            await (await self._use(Vms)).commands.start(request, str(caller))
        )

    @operation("vm.stop", "POST /vms/{vm}/stop")
    @members("vm:vm force timeout")
    async def stop(self, caller: Caller, request: StopVm) -> responses.TaskStarted:
        """Shut down the guest gracefully; with `force`, power off the VM immediately."""
        return self._task_response(await (await self._use(Vms)).commands.stop(request, str(caller)))

    @operation("vm.restart", "POST /vms/{vm}/restart")
    @members("vm:vm force")
    async def restart(self, caller: Caller, request: RestartVm) -> responses.TaskStarted:
        """Shut down a VM and start it again; with `force`, skip the graceful shutdown."""
        return self._task_response(
            await (await self._use(Vms)).commands.restart(request, str(caller))
        )

    @operation("vm.pause", "POST /vms/{vm}/pause")
    @members("vm:vm")
    async def pause(self, caller: Caller, request: OfVm) -> responses.Vm:
        """Pause a VM's vCPUs. Its memory is preserved."""
        return await (await self._use(Vms)).vms.pause(request)

    @operation("vm.resume", "POST /vms/{vm}/resume")
    @members("vm:vm")
    async def resume(self, caller: Caller, request: OfVm) -> responses.Vm:
        """Resume a paused VM."""
        return await (await self._use(Vms)).vms.resume(request)

    @operation("vm.snapshot", "POST /vms/{vm}/snapshots")
    @members("vm:vm name memory")
    async def snapshot(self, caller: Caller, request: TakeSnapshot) -> responses.TaskStarted:
        """Create a snapshot of a VM."""
        return self._task_response(
            await (await self._use(Storage)).snapshots.create(request, str(caller))
        )

    @operation("vm.restore", "POST /vms/{vm}/restore")
    @members("vm:vm snapshot")
    async def restore(self, caller: Caller, request: RestoreSnapshot) -> responses.TaskStarted:
        """Restore a VM from a snapshot. Later writes go to the trash; see the result's `trash`."""
        return self._task_response(
            await (await self._use(Storage)).snapshots.restore(request, str(caller))
        )

    # Not a field of vm.restore: over gRPC, release 290191266 would ignore that in silence.
    @operation("vm.revert", "POST /vms/{vm}/revert")
    @members("vm:vm snapshot")
    async def revert(self, caller: Caller, request: RestoreSnapshot) -> responses.TaskStarted:
        """Restore a VM from a snapshot, and permanently delete later writes and disks."""
        snapshots = (await self._use(Storage)).snapshots
        return self._task_response(await snapshots.restore(request, str(caller), discard=True))

    @operation("vm.snapshot.delete", "DELETE /vms/{vm}/snapshots/{snapshot}")
    @members("vm:vm snapshot")
    async def delete_snapshot(
        self, caller: Caller, request: DeleteSnapshot
    ) -> responses.TaskStarted:
        """Delete a snapshot. The VM's current state is unchanged."""
        return self._task_response(
            await (await self._use(Storage)).snapshots.delete(request, str(caller))
        )

    @operation("vm.clone", "POST /vms/{vm}/clone")
    @members("vm:vm name:new-beside snapshot start isolated password")
    async def clone(self, caller: Caller, request: CloneVm) -> responses.TaskStarted:
        """Clone a VM or one of its snapshots. The task's result has the clone's `id` and `name`."""
        return self._task_response(
            await (await self._use(Storage)).clones.clone(request, str(caller))
        )

    @operation("vm.migrate", "POST /vms/{vm}/migrate")
    @members(_MIGRATION_FIELDS)
    async def migrate(self, caller: Caller, request: MigrateVm) -> responses.TaskStarted:
        """Migrate a VM to another node of the cluster, live if it is running. The task's result has
        `seconds` and `downtime_seconds`."""
        return self._task_response(
            await (await self._use(Migration)).source.migrate(request, str(caller))
        )

    @operation(
        "vm.migrate.plan", "POST /vms/{vm}/migrate/plan", action="vm.migrate", dry_run="always"
    )
    @members(_MIGRATION_FIELDS)
    async def plan_migration(self, caller: Caller, request: MigrateVm) -> responses.MovePlan:
        """Check whether a VM can migrate to a node, and estimate size and duration (dry run)."""
        return await (await self._use(Migration)).source.dry_run(request)

    @operation("vm.disk.add", "POST /vms/{vm}/disks")
    @members("vm:vm pool:pool name size_bytes bus managed_by")
    async def add_disk(self, caller: Caller, request: AddDisk) -> responses.TaskStarted:
        """Add an empty disk to a VM."""
        return self._task_response(
            await (await self._use(Storage)).disks.add(
                request, str(caller), by_member=caller.scope.is_member
            )
        )

    @operation("vm.disk.read", "GET /vms/{vm}/disks/{disk}", action="vm.read")
    @members("vm:vm disk")
    async def view_disk(self, caller: Caller, request: OfDisk) -> responses.DiskView:
        """Get one disk of a VM."""
        from novacron.api.operations.single_items import read_disk

        return await read_disk(await self._use(Vms), self._host, request.vm, request.disk)

    @operation("vm.snapshot.read", "GET /vms/{vm}/snapshots/{snapshot}", action="vm.read")
    @members("vm:vm snapshot")
    async def view_snapshot(self, caller: Caller, request: OfSnapshot) -> responses.SnapshotView:
        """Get one snapshot of a VM."""
        from novacron.api.operations.single_items import read_snapshot

        return await read_snapshot(await self._use(Vms), self._host, request.vm, request.snapshot)

    @operation("vm.disk.resize", "PATCH /vms/{vm}/disks/{disk}")
    @members("vm:vm disk size_bytes grow_bytes")
    async def resize_disk(self, caller: Caller, request: ResizeDisk) -> responses.TaskStarted:
        """Grow a VM's disk."""
        return self._task_response(
            await (await self._use(Storage)).disks.resize(request, str(caller))
        )

    @operation("vm.disk.move", "POST /vms/{vm}/disks/{disk}/move")
    @members("vm:vm pool:pool disk")
    async def move_disk(self, caller: Caller, request: MoveDisk) -> responses.TaskStarted:
        """Move a VM's disk to another storage pool, also while the VM runs."""
        return self._task_response(
            await (await self._use(Storage)).disk_moves.move(request, str(caller))
        )

    @operation("vm.disk.limit", "PATCH /vms/{vm}/disks/{disk}/limits")
    @members("vm:vm disk limit_iops limit_bytes_per_second")
    async def limit_disk(self, caller: Caller, request: LimitDisk) -> responses.TaskStarted:
        """Limit the IOPS and bandwidth of a VM's disk, at once if the VM runs. The members of a
        project cannot raise or lift a limit that someone with a role in the cluster has set."""
        return self._task_response(
            await (await self._use(Storage)).disks.limit(
                request, str(caller), by_member=caller.scope.is_member
            )
        )

    @operation("vm.disk.remove", "DELETE /vms/{vm}/disks/{disk}")
    @members("vm:vm disk")
    async def remove_disk(self, caller: Caller, request: RemoveDisk) -> responses.TaskStarted:
        """Remove a disk from a VM. Its content goes to the trash; see the result's `trash`."""
        return self._task_response(
            await (await self._use(Storage)).disks.remove(request, str(caller))
        )

    @operation("vm.cdrom.change", "POST /vms/{vm}/cdroms/{drive}")
    @members("vm:vm iso:image drive")
    async def change_cdrom(self, caller: Caller, request: ChangeCdrom) -> responses.TaskStarted:
        """Insert or eject an ISO, also while the VM runs. A stopped VM gets a drive that it lacks."""
        return self._task_response(
            await (await self._use(VmImages)).cdroms.change(request, str(caller))
        )

    @operation("vm.firmware.change", "POST /vms/{vm}/firmware")
    @members("vm:vm firmware secure_boot chipset renew_keys")
    async def change_firmware(
        self, caller: Caller, request: ChangeFirmware
    ) -> responses.TaskStarted:
        """Change the firmware or Secure Boot of a stopped VM, or renew its keys. The earlier firmware
        and UEFI variables go to the trash; see the result's `trash`."""
        return self._task_response(
            await (await self._use(Storage)).firmware.change(request, str(caller))
        )

    @operation("vm.exec", "POST /vms/{vm}/exec", lasts="timeout")
    @members("vm:vm command input encoding timeout")
    async def execute(self, caller: Caller, request: Execute) -> responses.Executed:
        """Run a command in the guest through the guest agent and return its output."""
        return await (await self._use(Vms)).access.execute(request)

    @operation("vm.log", "GET /vms/{vm}/log")
    @members("vm:vm bytes")
    async def log(self, caller: Caller, request: ReadLog) -> responses.ConsoleLog:
        """Get the tail of a VM's serial console log."""
        return await (await self._use(Vms)).access.log(request)

    @operation("vm.cloud_init", "GET /vms/{vm}/cloud-init")
    @members("vm:vm")
    async def cloud_init(self, caller: Caller, request: OfVm) -> responses.CloudInit:
        """Get a VM's SSH keys and user data, which may hold secrets."""
        return (await self._use(Vms)).vms.cloud_init(request)

    @operation("vm.usage", "GET /vms/{vm}/usage", action="vm.read")
    @members("vm:vm span")
    async def usage(self, caller: Caller, request: ReadVmUsage) -> responses.UsageHistory:
        """Get a VM's CPU, memory, disk and network usage history."""
        vm = await (await self._use(Vms)).vms.view(request.vm)
        return await (await self._use(VmMetrics)).usage.store.view(request.span, vm["id"])
