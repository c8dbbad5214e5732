"""Admission control: decides whether a VM may be placed on this node and run here."""

from __future__ import annotations

import contextlib
import enum
import logging
from collections.abc import (
    AsyncIterator,
    Awaitable,
    Callable,
    Collection,
    Iterable,
    Iterator,
    Mapping,
    Sequence,
)
from typing import TYPE_CHECKING, Literal

from novacron.config.schema import VmSettings
from novacron.database.host_records import HostRecords
from novacron.errors import NovaCronError
from novacron.orchestration.frame.cluster_records import is_released
from novacron.orchestration.host.cordon import NodeCordon
from novacron.orchestration.host.failover_checks import (
    check_can_fail_over,
    check_replicable,
    recovery_blocker,
)
from novacron.orchestration.host.guest_capacity import GuestCapacity
from novacron.orchestration.host.guest_networks import Availability, networks_of
from novacron.orchestration.host.hooks import Hooks, Replaced
from novacron.orchestration.host.inventory import Inventory, check_keeps_disks
from novacron.orchestration.host.lesser_cpu import check_can_resume
from novacron.orchestration.host.mixed_releases import MixedReleases
from novacron.orchestration.host.names import VmNameGuard
from novacron.orchestration.host.ports import check_ports
from novacron.orchestration.host.projects import ProjectGuard
from novacron.orchestration.host.record_size import check_record_growth
from novacron.record import Record
from novacron.vm.cloud_init.seed import seed_files
from novacron.vm.devices.registry import check_host, devices_of, validate_devices
from novacron.vm.errors import (
    VmConflictError,
    VmInvalidError,
    VmNotFoundError,
    VmUnavailableError,
)
from novacron.vm.hypervisor import Hypervisor
from novacron.vm.networks import tap
from novacron.vm.networks.isolation import check_stays_isolated
from novacron.vm.qemu import io_threads
from novacron.vm.qemu.address_space import check_bootable
from novacron.vm.qemu.command_line import CPU_MODEL
from novacron.vm.qemu.cpu_probe import CpuProbeError
from novacron.vm.qemu.machine_types import check_machine_type
from novacron.vm.settings import DEFAULT_CPU_SHARES
from novacron.vm.spec import NO_VM_ID, Image, Vm
from novacron.vm.storage.allocation import require_room
from novacron.vm.storage.direct_support import check_direct, pools_needing_direct
from novacron.vm.storage.pools import Pools
from novacron.vm.versions import SPEC_VERSION, check_receiver

if TYPE_CHECKING:
    from novacron import responses

log = logging.getLogger("novacron.vm")


class Purpose(enum.Enum):
    """The operation for which a VM is admitted. The value completes "cannot … NAME"."""

    CREATE = "create"
    EDIT = "change"
    CLONE = "create the clone"
    IMPORT = "import"
    START = "start"
    RESTORE = "restore"
    MIGRATE = "migrate"
    FAIL_OVER = "take over"


_NEW = frozenset({Purpose.CREATE, Purpose.CLONE})
"""Operations that build a VM from this node's images."""
_ARRIVING = frozenset({Purpose.IMPORT, Purpose.MIGRATE, Purpose.FAIL_OVER})
"""Operations that bring an existing VM here, along with its images."""
_NAMING = _NEW | {Purpose.IMPORT, Purpose.EDIT}
"""Operations that may assign a name. A duplicate name never blocks a start or a migration."""
_CHARGED = _NAMING | {Purpose.RESTORE}
"""Operations that the VM's project may refuse. It never keeps a VM from starting or moving."""
_SIZING = frozenset({Purpose.CREATE, Purpose.EDIT, Purpose.IMPORT})
"""Operations whose commands have the options --memory and --cpus."""
_RESUMING = frozenset({Purpose.START, Purpose.RESTORE, Purpose.FAIL_OVER})
"""Operations for which RAM alone must fit, if need be in the host's reserve. An upgrade or a grown
disk must not keep a VM down."""
_DESPITE_FAULTS = {
    Purpose.CREATE: "add --no-start, and then run `novacron vm start`",
    Purpose.CLONE: "omit --start, and then run `novacron vm start`",
    Purpose.IMPORT: "omit --live and --trial, and then run `novacron vm start`",
    Purpose.MIGRATE: "migrate with --ignore-faults",
}
"""The operations that a fault of the host refuses, each with the way to insist."""

Part = Literal["node", "processor", "memory", "disks", "network"]
"""The category of a check, as reported by a migration dry run."""


class _AdmissionRequest(Record):
    vm: Vm
    purpose: Purpose
    runs: bool
    saved_memory: bool
    before: Vm | None
    usable_pools: Collection[str] = ()
    shared_images: Sequence[Image] = ()
    replaced: Replaced | None = None
    tolerated: Collection[str] | None = ()
    """What need not work for the VM, as in :attr:`novacron.placement.hosts.Host.faults`; None: all."""
    uses_reserve: bool = False

    @property
    def error_summary(self) -> str:
        return f"cannot {self.purpose.value} {self.vm.name}"

    @property
    def adds_vm(self) -> bool:
        return self.purpose in _NEW | _ARRIVING

    def changes(self, aspect: Callable[[Vm], object]) -> bool:
        """Return whether *aspect* changes: an edit is checked only for what it changes."""
        return self.before is None or aspect(self.before) != aspect(self.vm)


class VmAdmission:
    """Checks every operation that adds, changes or starts a VM, at submission and when it runs."""

    def __init__(
        self,
        settings: VmSettings,
        records: HostRecords,
        inventory: Inventory,
        pools: Pools,
        hypervisor: Hypervisor,
        hooks: Hooks,
    ) -> None:
        self.networks = Availability(hooks)
        self.releases = MixedReleases(hooks)
        self.projects = ProjectGuard(hooks)
        self.cordon = NodeCordon(records)
        self._settings = settings
        self._inventory = inventory
        self._pools = pools
        self._hypervisor = hypervisor
        self._hooks = hooks
        self.names = VmNameGuard(inventory, hooks)
        self.capacity = GuestCapacity(settings)
        self._starting: list[Vm] = []

    async def admit(
        self,
        vm: Vm,
        purpose: Purpose,
        *,
        runs: bool = False,
        saved_memory: bool = False,
        before: Vm | None = None,
        trial: bool = False,
        usable_pools: Collection[str] = (),
        shared_images: Sequence[Image] = (),
        replaced: Replaced | None = None,
    ) -> None:
        """Raise VmError unless this node can accept *vm* as the operation would leave it.

        *runs*: the operation starts the VM. *saved_memory*: the guest resumes from saved or
        migrated memory. *before*: for an edit, the current VM. *trial*: it is in no project.
        *usable_pools*: those that have just passed for another VM of the same operation.
        *shared_images*: those that the operation will add to the inventory.
        *replaced*: the VM whose name, room, quota and ports count as free.
        """
        runs = runs or purpose is Purpose.START
        request = _AdmissionRequest(
            vm, purpose, runs, saved_memory, before, usable_pools, shared_images, replaced
        )
        if trial:  # It is brief, and shows whether a recovery would work, which may do the same.
            request = request._replace(tolerated=None, uses_reserve=True)
        if purpose is Purpose.START:
            await self._hooks.check_primary_site(vm)
        if purpose in (Purpose.EDIT, Purpose.RESTORE) and (now := self._inventory.find(vm.id)):
            # The inventory would refuse only once the guest has been stopped.
            check_keeps_disks(now, vm, f"{purpose.value} {vm.name}")
            check_stays_isolated(now, vm, f"{purpose.value} {vm.name}")
        if purpose in _CHARGED and not trial:
            await self.projects.check_images(vm, before, request.error_summary)
            await self.projects.check(vm, request.error_summary, replaced=replaced)
        for _, check in self._ordered_checks():
            await check(request)

    async def dry_run(
        self,
        vm: Vm,
        purpose: Purpose,
        *,
        runs: bool = False,
        saved_memory: bool = False,
        tolerated: Collection[str] | None = (),
        uses_reserve: bool = False,
    ) -> dict[Part, NovaCronError]:
        """Run all admission checks and return the first error in each category."""
        request = _AdmissionRequest(
            vm,
            purpose,
            runs or purpose is Purpose.START,
            saved_memory,
            None,
            tolerated=tolerated,
            uses_reserve=uses_reserve,
        )
        refusals: dict[Part, NovaCronError] = {}
        for part, check in self._ordered_checks():
            try:
                await check(request)
            except NovaCronError as exc:
                refusals.setdefault(part, exc)
        return refusals

    async def admit_stopped(self, vm: Vm, trashed: Vm | None = None) -> None:
        """Raise VmError unless this node can store *vm*, from a backup, an export or the trash.

        What it needs only to run must not keep an operator from its data: see :meth:`before_start`.
        *trashed*: the deleted VM whose disks it takes out of the trash.
        """
        request = _AdmissionRequest(vm, Purpose.IMPORT, False, False, None)
        await self._check_spec_version(request)
        await self._check_placement_rules(request)
        await self._check_pools_usable(request)
        validate_spec(vm)
        await self.projects.check_images(vm, trashed, request.error_summary)
        await self.projects.check(vm, request.error_summary, trashed)

    @contextlib.asynccontextmanager
    async def claiming(
        self, vm: Vm, purpose: Purpose, trashed: Vm | None = None
    ) -> AsyncIterator[None]:
        """Reserve the name of *vm* and its share of the quota, while the block saves its record."""
        async with (
            self.names.reserving(vm.name, vm.id),
            self.projects.reserving(vm, f"cannot {purpose.value} {vm.name}", trashed),
        ):
            yield

    async def before_start(self, vm: Vm) -> list[str]:
        """Return every reason, with its remedy, for which a start of *vm* would be refused now."""
        request = _AdmissionRequest(vm, Purpose.START, True, False, None)
        found: list[NovaCronError] = []

        @contextlib.contextmanager
        def noting() -> Iterator[None]:
            try:
                yield
            except NovaCronError as exc:
                found.append(exc)

        for check_size in (self.capacity.check_memory_size, self.capacity.check_vcpu_count):
            with noting():
                check_size(vm, needs_edit=True)
        if not found:
            with noting():
                await self._check_memory_and_vcpus(request)
        for device in devices_of(vm):
            with noting(), _advising_on_bridges(vm):
                device.check_host_support(self._settings.bridges)
        with noting():
            await self._check_pci_devices(request)
        for nic in vm.nics:
            alone = vm.model_copy(update={"nics": (nic,)})
            with noting():
                await self.networks.check(alone, request.error_summary, arriving=True)
                self.networks.check_addresses(alone, request.error_summary)
        with noting():
            await self._check_published_ports(request)
        return [str(one).removeprefix(f"{request.error_summary}: ") for one in found]

    async def faults_for(self, vm: Vm, tolerated: Collection[str] = ()) -> str:
        """Describe the faults of this host that *vm* would suffer if it ran; empty if none."""
        outages = self._hooks.outages.loaded
        return "; ".join(await outages.faults_for(vm, tolerated)) if outages else ""

    def broken(self) -> tuple[str, ...]:
        """Return what this host's faults break, so that its VMs may go where the same is broken."""
        faults = outages.faults() if (outages := self._hooks.outages.loaded) else {}
        return tuple(sorted({one for broken in faults.values() for one in broken}))

    def usable_bridges(self) -> list[str]:
        """Return the bridges that VMs may use, and that exist."""
        return [bridge for bridge in self._settings.bridges if tap.exists(bridge)]

    @contextlib.contextmanager
    def reserving(self, vm: Vm) -> Iterator[None]:
        """Reserve capacity for a VM that starts or grows; enter with no await after the check."""
        self._starting.append(vm)
        try:
            yield
        finally:
            self._starting.remove(vm)

    def check_host(self, vm: Vm) -> None:
        """Raise VmError if this host could not run *vm* even with no other VMs."""
        check_receiver(vm, SPEC_VERSION, f"cannot run {vm.name}", "this node")
        check_host(vm, self._settings.bridges)
        self._hypervisor.pci.check_configured(vm, f"cannot run {vm.name}")
        self.networks.check_now(vm, f"cannot run {vm.name}", arriving=True)
        self.capacity.check_size(vm)

    def check_new(self, name: str, except_id: str = NO_VM_ID) -> None:
        """Raise VmConflictError if the node is cordoned or the VM name is taken."""
        self.cordon.check(name)
        self._inventory.check_name(name, except_id)

    def _ordered_checks(
        self,
    ) -> Sequence[tuple[Part, Callable[[_AdmissionRequest], Awaitable[None]]]]:
        """Return the admission checks, each with its category, in the order they run."""
        # Capacity comes last: it changes fastest, and the other checks may block.
        return (
            ("node", self._check_spec_version),
            ("node", self._check_placement_rules),
            ("disks", self._check_images_exist),
            ("disks", self._check_failover_possible),
            ("disks", self._check_pools_usable),
            ("disks", self._check_direct_io),
            ("disks", self._check_io_threads),
            ("node", self._check_device_support),
            ("node", self._check_pci_devices),
            ("processor", self._check_cpu_shares),
            ("processor", self._check_saved_memory),
            ("network", self._check_networks),
            ("network", self._check_published_ports),
            ("node", self._check_faults),
            ("memory", self._check_memory_and_vcpus),
        )

    async def _check_spec_version(self, request: _AdmissionRequest) -> None:
        """Raise unless this node's release supports the VM, and those that protect it a change."""
        check_receiver(request.vm, SPEC_VERSION, request.error_summary, "this node")
        changes_vm = request.purpose in (Purpose.EDIT, Purpose.RESTORE)
        if changes_vm and (now := self._inventory.find(request.vm.id)) is not None:
            self.releases.check_change(now, request.vm)
            await self.releases.check_freeze_change(now, request.vm)

    async def _check_placement_rules(self, request: _AdmissionRequest) -> None:
        vm = request.vm
        # Only the node that holds the replica can take the VM over.
        last_resort = request.purpose is Purpose.FAIL_OVER and vm.replicate_seconds
        if request.adds_vm and not last_resort:
            self.cordon.check(vm.name)
        if request.purpose in _NAMING:
            await self.names.check(vm.name, vm.id)
        # Anti-affinity binds only new VMs: a drain or a backup restore may have no other node.
        if request.purpose in _NEW:
            avoided = [other for name in vm.away_from for other in self._inventory.vms_named(name)]
            for other in (*avoided, *self._inventory.related.values()):
                is_other = other.id != vm.id and not is_released(other.name)
                if is_other and (other.name in vm.away_from or vm.name in other.away_from):
                    raise VmConflictError(
                        f"cannot place {vm.name} on this node",
                        why=f"an anti-affinity rule separates {vm.name} from {other.name}, which is on this node",
                        remedy="choose another node with --on, or change --away-from",
                    )

    def _images_for(self, request: _AdmissionRequest) -> Mapping[str, Image]:
        known = self._inventory.images
        added = {image.id: image for image in request.shared_images}
        return {**added, **known} if added else known

    async def _check_images_exist(self, request: _AdmissionRequest) -> None:
        vm = request.vm
        if request.purpose in _ARRIVING or not request.changes(lambda vm: (vm.kernel, vm.initrd)):
            return
        needed = {"kernel": vm.kernel, "initrd": vm.initrd}
        if request.purpose is Purpose.CREATE:
            # Afterwards the backing file suffices: after a fail-over another node has its record.
            needed |= {f"disk {disk.name}": disk.image for disk in vm.disks}
        for use, image in needed.items():
            if image is not None and image not in self._images_for(request):
                raise VmNotFoundError(
                    request.error_summary,
                    why=f"the image for the VM's {use} was deleted",
                    remedy="import the image again and recreate the VM; see `novacron image list`",
                    missing="image",
                )

    async def _check_failover_possible(self, request: _AdmissionRequest) -> None:
        vm, pools = request.vm, self._pools.all()
        if request.purpose is Purpose.FAIL_OVER:
            if why := recovery_blocker(vm, {}, pools):
                raise VmUnavailableError(f"{vm.name} cannot run here", why=why)
        elif request.purpose in _NEW or request.purpose is Purpose.EDIT:
            check_record_growth(request.error_summary, vm, request.before)
            # In other operations a VM that loses fail-over is shown as exposed and keeps running.
            policy_changes = request.changes(lambda vm: (vm.on_node_loss, vm.replicate_seconds))
            added = _pools_used_by(vm) - _pools_used_by(request.before)
            if policy_changes or added - {pool.name for pool in pools if pool.shared}:
                check_can_fail_over(vm, self._images_for(request), pools)
            elif added:
                # An exposed VM, as after a restore, reaches a shared pool one disk at a time.
                check_replicable(vm, pools)

    async def _check_pools_usable(self, request: _AdmissionRequest) -> None:
        # A VM whose files are already in a pool must start even if the pool is full.
        writes = request.adds_vm and request.purpose is not Purpose.FAIL_OVER
        for name in sorted(_pools_used_by(request.vm) - _pools_used_by(request.before)):
            pool = self._pools.get(name)
            if name not in request.usable_pools:
                await self._pools.check(pool)
            if writes:
                await self._pools.require_space(pool, 0, request.vm.name)
        if request.purpose in (Purpose.CREATE, Purpose.CLONE):
            old = request.replaced
            freed = old.vm.disks if old and not old.to_trash else ()
            await require_room(self._pools, request.vm.disks, request.vm.name, freed)

    async def _check_direct_io(self, request: _AdmissionRequest) -> None:
        # A VM's data must be recoverable in any pool.
        if request.runs or request.purpose in (Purpose.CREATE, Purpose.EDIT, Purpose.MIGRATE):
            added = pools_needing_direct(request.vm) - pools_needing_direct(request.before)
            await check_direct(self._pools, added, request.error_summary)

    async def _check_io_threads(self, request: _AdmissionRequest) -> None:
        """Refuse threads that are asked for now. A VM that has them runs anywhere, with a warning."""
        is_asked = request.purpose in (Purpose.CREATE, Purpose.EDIT) and request.vm.io_threads
        if is_asked and request.changes(lambda vm: vm.io_threads):
            version = (await self._hypervisor.qemu()).version
            io_threads.check_any(request.vm, self._pools, version, request.error_summary)

    async def _check_device_support(self, request: _AdmissionRequest) -> None:
        vm = request.vm
        if not (request.adds_vm or request.runs):
            return
        if request.adds_vm:
            validate_spec(vm)
        with contextlib.nullcontext() if request.purpose in _NEW else _advising_on_bridges(vm):
            check_host(vm, self._settings.bridges)

    async def _check_pci_devices(self, request: _AdmissionRequest) -> None:
        vm, what = request.vm, request.error_summary
        if request.runs:
            await self._hypervisor.pci.choose(vm, what)
        elif request.purpose in (Purpose.IMPORT, Purpose.RESTORE, Purpose.CLONE):
            return  # A VM's data must be recoverable on a host without its devices.
        elif request.changes(lambda vm: vm.pci_devices):
            self._hypervisor.pci.check_configured(vm, what)

    async def _check_cpu_shares(self, request: _AdmissionRequest) -> None:
        """Refuse shares that are asked for now. A VM that has them runs anywhere, with a warning."""
        vm = request.vm
        if vm.cpu_shares == DEFAULT_CPU_SHARES or not request.changes(lambda vm: vm.cpu_shares):
            return
        if request.purpose is Purpose.EDIT:
            is_due = any(one.id == vm.id for one in self._hooks.running_vms())
        else:
            is_due = request.purpose is Purpose.CREATE and request.runs
        if is_due:
            await self._hypervisor.scheduling.check_shares(request.error_summary)

    async def _check_saved_memory(self, request: _AdmissionRequest) -> None:
        """Check that this host supports the machine type and CPU model of the saved memory."""
        if not request.saved_memory:
            return
        vm, facts = request.vm, await self._hypervisor.capabilities()
        if request.purpose is not Purpose.RESTORE:
            # A migration compares the CPUs of both hosts itself, feature by feature.
            what = f"cannot live-migrate {vm.name} to this node"
            check_machine_type(facts.qemu, vm, what, "migrate it with --offline")
            return
        what = f"cannot restore the memory of {vm.name}"
        remedy = f"migrate the VM to a node whose QEMU supports it, or boot a clone of the snapshot: novacron vm clone {vm.name} NEW --snapshot SNAPSHOT --start"
        check_machine_type(facts.qemu, vm, what, remedy)
        if vm.cpu_flags:
            await check_can_resume(self._hypervisor, vm, what)
            return
        current = self._inventory.find(vm.id)
        known_to_work = current in self._hooks.running_vms() and not (
            current and current.restart_needed
        )
        if vm.cpu_model in ("", CPU_MODEL) or (
            known_to_work and current and current.cpu_model == vm.cpu_model
        ):
            return
        try:
            await self._hypervisor.cpu.probe(
                facts.qemu, facts.accelerator.name, vm.machine_type, vm.cpu_model
            )
        except CpuProbeError as exc:
            log.warning("cannot check the CPU model: %s", exc, extra={"vm": vm.name})
        except VmInvalidError as exc:
            why = f"QEMU {facts.qemu.text} rejects the CPU model {vm.cpu_model}: {exc.why}"
            raise VmUnavailableError(what, why=why, remedy=remedy) from exc

    async def _check_networks(self, request: _AdmissionRequest) -> None:
        vm, what = request.vm, request.error_summary
        if request.before is not None:
            added = tuple(nic for nic in vm.nics if nic.network not in networks_of(request.before))
            await self.networks.check(vm.model_copy(update={"nics": added}), what, arriving=True)
            return
        now = self._inventory.find(vm.id)
        if request.purpose is Purpose.RESTORE and not request.runs and now is not None:
            # A network that the VM lacks already must not keep an operator from its data.
            added = tuple(nic for nic in vm.nics if nic.network not in networks_of(now))
            vm = vm.model_copy(update={"nics": added})
        await self.networks.check(vm, what, arriving=request.adds_vm)
        # The other operations reserve what they need.
        if request.runs and request.purpose in (Purpose.START, Purpose.MIGRATE, Purpose.FAIL_OVER):
            self.networks.check_addresses(vm, what)

    async def _check_faults(self, request: _AdmissionRequest) -> None:
        """Decide as placement does, whose reports may be stale. A fail-over has only to succeed."""
        remedy = _DESPITE_FAULTS.get(request.purpose)
        if not (remedy and request.runs) or request.tolerated is None:
            return
        if faults := await self.faults_for(request.vm, request.tolerated):
            # A clone is always made on its original's node.
            elsewhere = "" if request.purpose is Purpose.CLONE else "choose another node, or "
            raise VmUnavailableError(
                request.error_summary,
                why=faults,
                remedy=f"{elsewhere}repair what `novacron nodes` shows; to use this node all the same, {remedy}",
            )

    async def _check_published_ports(self, request: _AdmissionRequest) -> None:
        vm = request.vm
        if not request.changes(lambda vm: vm.nics):
            return
        if request.purpose in (Purpose.CREATE, Purpose.EDIT):
            for nic in vm.nics:
                if nic.publish and nic.kind == "lan":
                    raise VmInvalidError(
                        f"cannot publish ports for {vm.name}",
                        why=f"network {nic.network} is a lan, where the guest has its own address and the host forwards no ports",
                        remedy="omit --publish and connect to the guest's address, or add a private network",
                    )
                if nic.publish and nic.kind == "bridge":
                    raise VmInvalidError(
                        f"cannot publish ports for {vm.name}",
                        why=f"the NIC is on bridge {nic.bridge}, where the guest has its own address and the host forwards no ports",
                        remedy="omit --publish and connect to the guest's address, or omit --bridge",
                    )
            held = request.before.published_ports() if request.before else []
            self.networks.check_host_ports(vm, [p for p in vm.published_ports() if p not in held])
        if request.runs or request.purpose is Purpose.EDIT:
            running = self._hooks.running_vms()
            try:
                await check_ports(
                    vm, running, next((one for one in running if one.id == vm.id), None)
                )
            except (VmConflictError, VmInvalidError) as exc:
                if request.purpose is Purpose.START:
                    exc.remedy += f"; `novacron vm edit {vm.name} --publish` sets the VM's ports"
                raise

    async def _check_memory_and_vcpus(self, request: _AdmissionRequest) -> None:
        if request.purpose is Purpose.RESTORE and not request.runs:
            return  # A VM's data must be recoverable on a host that cannot run it.
        needs_edit = request.purpose not in _SIZING
        # Each by itself, so that a VM from a larger host can be reduced in two steps.
        if request.runs or request.changes(lambda vm: vm.memory_bytes):
            self.capacity.check_memory_size(request.vm, needs_edit=needs_edit)
        is_resized = request.changes(
            lambda vm: (vm.memory_bytes, vm.max_memory_bytes, vm.cpu_model)
        )
        if (request.runs or is_resized) and not request.saved_memory:
            check_bootable(request.vm)
        if request.runs or is_resized:  # Also an edit: a restart would leave the VM stopped.
            await self._hypervisor.check_addressable(request.vm)
        if request.runs or request.changes(lambda vm: vm.cpus):
            self.capacity.check_vcpu_count(request.vm, needs_edit=needs_edit)
        if request.runs:
            resumes = request.purpose in _RESUMING
            self.capacity.check_free(
                request.vm,
                self.holders(),
                with_caches=not resumes,
                uses_reserve=resumes or request.uses_reserve,
            )

    def holders(self) -> Iterable[Vm]:
        """Return the VMs that have capacity, or have reserved it to start or to grow."""
        return {vm.id: vm for vm in (*self._hooks.running_vms(), *self._starting)}.values()

    def view(self, running: Sequence[Vm]) -> responses.Commitment:
        cordon = self.cordon.active
        return {
            "cordoned": cordon is not None,
            "reason": cordon.reason if cordon else "",
            "until": cordon.until if cordon else None,
            "memory_bytes": self.capacity.memory_bytes,
            "memory_committed_bytes": self.capacity.committed_bytes(running),
            # With the next VM's QEMU, so that limit minus committed is what that VM may have.
            "memory_limit_bytes": self.capacity.limit_bytes_for(len(running) + 1),
            "memory_start_limit_bytes": self.capacity.memory_limit_bytes,
            "memory_reserved_bytes": self.capacity.reserve.total_bytes(len(running)),
            "memory_reserved_per_vm_bytes": self.capacity.reserve.per_vm_bytes,
            "cpus": self.capacity.cpus,
            "cpus_committed": sum(vm.cpus for vm in running),
            "cpus_limit": self.capacity.cpu_limit,
        }


def validate_spec(vm: Vm) -> None:
    """Raise VmInvalidError if no host could run *vm*."""
    validate_devices(vm)
    if any(disk.kind == "seed" for disk in vm.disks):
        seed_files(vm)


@contextlib.contextmanager
def _advising_on_bridges(vm: Vm) -> Iterator[None]:
    """Replace the advice to omit --bridge, which only the creation of a VM can follow."""
    try:
        yield
    except VmInvalidError as exc:
        if exc.key == "vm.bridges":
            exc.remedy = (
                f"{exc.remedy.partition(', or omit')[0]}; or replace the NIC with "
                f"`novacron vm nic remove {vm.name}` and `novacron vm nic add {vm.name}`"
            )
        raise


def _pools_used_by(vm: Vm | None) -> set[str]:
    return set() if vm is None else {vm.pool} | {disk.pool for disk in vm.disks}
